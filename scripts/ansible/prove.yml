---
# Fills a namespace of its own, runs the generators, and judges the merged result.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Prepare the proof
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Make its namespace
      ansible.builtin.import_role: {name: ringkv, tasks_from: proof_namespace}

- name: Run the proof
  hosts: generators
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Fill, load and judge
      ansible.builtin.import_role: {name: ringkv, tasks_from: proof}
