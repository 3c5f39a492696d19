"""Real nodes, clusters and other servers for Python tests and benchmarks. Whatever starts in a `scope` ends with it.

    RINGKV        the program, with loadgen beside it. Without it, cargo builds a release
    RINGKV_IO     uring or epoll, for every node
    TMPDIR        where data and logs go. They stay after a failure, or if RINGKV_KEEP is set
"""
