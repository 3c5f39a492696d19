---
# Installs ringkv_package and restarts, one node at a time. It leaves the nodes' settings as they are.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Prepare the restarts
  hosts: nodes
  vars:
    ringkv_action: "{{ ringkv_variant | default('upgrade') }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Find the nodes that are due
      ansible.builtin.import_role: {name: ringkv, tasks_from: schedule}

- name: Restart one node at a time
  hosts: ringkv_due_down:ringkv_due_up
  serial: 1
  vars:
    ringkv_action: "{{ ringkv_variant | default('upgrade') }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restart the node
      ansible.builtin.import_role: {name: ringkv, tasks_from: turn}

- name: Show the result
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait for the cluster
      ansible.builtin.import_role: {name: ringkv, tasks_from: status}
