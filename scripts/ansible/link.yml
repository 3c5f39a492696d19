---
# Links namespaces to the cluster of another inventory, and runs this region's shippers. Run it once for each of the two inventories.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Link this region to the other one
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Link the namespaces, and start the shippers
      ansible.builtin.import_role: {name: ringkv, tasks_from: link}
