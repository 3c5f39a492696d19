---
# The first step of every playbook. It changes nothing.
- name: Check the command line
  hosts: all
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Demand nodes, and a real run
      ansible.builtin.assert:
        that: groups.nodes | default([]) | intersect(ansible_play_hosts) | length > 0 and not ansible_check_mode
        fail_msg: "{{ '--check is not supported; check.yml checks the hosts' if ansible_check_mode else 'no host is in the group [nodes]' }}"
        quiet: true
      when: inventory_hostname == ansible_play_hosts[0]

- name: Survey the nodes
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Read their state
      ansible.builtin.import_role: {name: ringkv, tasks_from: survey}
