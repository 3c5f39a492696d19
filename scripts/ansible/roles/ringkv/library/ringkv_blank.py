#!/usr/bin/python
"""Takes back the first start of a founder that has never met the others. Its folder names the cluster of the old addresses.

    stopped   stops the service, and fails unless the folder is still blank
    emptied   the same, and then empties the folder
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import is_blank, must


def main() -> None:
    module = AnsibleModule({"state": {"required": True, "choices": ["stopped", "emptied"]}, "data": {"type": "path", "required": True}})
    data = Path(module.params["data"])
    must(module, "systemctl", "stop", "ringkv")
    if not is_blank(data):
        module.fail_json(msg=f"{data} has stored something by now, so it stays. Run the playbook again")
    if module.params["state"] == "emptied":
        (data / "LAYOUT").unlink()
        for folder in data.iterdir():
            if re.fullmatch(r"g\d+-s\d+|tables|databases", folder.name):
                shutil.rmtree(folder)
    module.exit_json(changed=True)


if __name__ == "__main__":
    main()
