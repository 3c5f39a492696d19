---
- name: Refuse a host that is no node of a cluster
  ansible.builtin.fail:
    msg: "{{ 'no node tells its status: ' ~ ringkv_node.error if ringkv_node.data else 'this host has no data; run deploy.yml first' }}"
  when: not ringkv_node.data or (ringkv_node.is_active and ringkv_surveyed | selectattr('cluster') | list | length == 0)

- name: Bring the package to all hosts before any node stops
  ansible.builtin.import_tasks: unpack.yml
  when: ringkv_action == 'upgrade'

- name: Begin a round of restarts, unless one was interrupted
  ansible.builtin.import_tasks: mark.yml
  when: ringkv_is_new_round

# A node that is down goes first, since no other may stop before it is back.
- name: Find the nodes that must restart
  ansible.builtin.group_by:
    key: ringkv_due_{{ 'up' if ringkv_node.is_serving else 'down' }}
  when: >-
    ringkv_is_new_round or ringkv_action in ringkv_node.due or not ringkv_node.is_active
    or (ringkv_action == 'upgrade' and not ringkv_present.is_installed)
  changed_when: false
