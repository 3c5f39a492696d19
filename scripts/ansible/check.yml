---
# Runs preflight.sh on every node, and tries the ports and the clocks. It unpacks the package there, and installs nothing.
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

- name: Check the paths between the hosts
  hosts: nodes:generators
  become: true
  gather_facts: false
  tasks:
    - name: Try ports and clocks
      ansible.builtin.import_role: {name: ringkv, tasks_from: paths}
