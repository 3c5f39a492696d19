"""The test of rights. Two worlds differ only in the data that a user may not reach. Whatever he sends, on any port or through any tool,
he gets the same answers in both, and that data stays as it was.

    python3 -m tests.faults.rights [alone] [cluster] [--user NAME]...

The test knows no particular hole. It walks every row of every table of operations, and judges by three rules:

1. Both worlds give the same answer, and no answer, message or file has the marker of the hidden data.
2. An administrator's dump of all that the user may not write stays the same.
3. The user's ordinary reads and writes of his own data succeed.
"""
