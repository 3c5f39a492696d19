---
# Removes the namespaces that prove.yml has made, and the generators' files.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Remove what the proof has left
  hosts: generators:nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Remove files and namespaces
      ansible.builtin.import_role: {name: ringkv, tasks_from: clean}
