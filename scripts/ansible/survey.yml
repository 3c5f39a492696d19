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

    # An earlier playbook of the same command has checked them, and has left variables of its own.
    - name: Refuse unknown variables and bad values
      ansible.builtin.fail:
        msg: "{{ found | join('\n') }}"
      vars:
        given: "{{ query('varnames', '(?i)^ringkv[_-]') }}"
        found: "{{ dict(given | zip(query('vars', *given, default=none))) | ringkv_mistakes(groups.nodes) }}"
      when: groups.nodes | map('extract', hostvars) | selectattr('ringkv_node.endpoint', 'defined') | list == [] and found != []

- name: Survey the nodes
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Read their state
      ansible.builtin.import_role: {name: ringkv, tasks_from: survey}
