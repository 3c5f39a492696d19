#!/usr/bin/python
"""Lists the cluster's namespaces, after it has created `create` or removed those whose names match `remove`."""

from __future__ import annotations

import re

from ansible.module_utils.basic import AnsibleModule
from ansible.module_utils.ringkv import LOGIN, ask


def main() -> None:
    module = AnsibleModule({"endpoint": {"required": True}, "login": LOGIN, "create": {}, "remove": {}})
    create, remove = module.params["create"], module.params["remove"]

    def namespaces(*words: str) -> list[str]:
        is_ok, said = ask(module.params["endpoint"], module.params["login"], "ns", *words)
        if not is_ok:
            module.fail_json(msg=said)
        return re.findall(r"(?m)^(\S+) id=", said)

    before = namespaces("list")
    changes = [["remove", name, "--yes"] for name in before if remove and re.fullmatch(remove, name)]
    if create and create not in before:
        changes.append(["create", create])
    for change in changes:
        namespaces(*change)
    module.exit_json(changed=bool(changes), names=namespaces("list") if changes else before)


if __name__ == "__main__":
    main()
