---
# Runs preflight.sh on every node. It unpacks the package there, and installs nothing.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Check the hosts
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run the checks
      ansible.builtin.import_role: {name: ringkv, tasks_from: check}
