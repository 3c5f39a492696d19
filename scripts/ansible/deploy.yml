---
# Makes the cluster match the inventory: checks, keys, installation, tuning, founding, changed settings and new nodes.
- name: Survey the fleet
  ansible.builtin.import_playbook: survey.yml

- name: Plan the deployment
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check the hosts, and decide what each needs
      ansible.builtin.import_role: {name: ringkv, tasks_from: plan}

- name: Set the hosts up
  hosts: ringkv_start:ringkv_join
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Install, configure, tune and start
      ansible.builtin.import_role: {name: ringkv, tasks_from: setup}

- name: Apply changed settings, one node at a time
  hosts: ringkv_due_down:ringkv_due_up
  serial: 1
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restart the node
      ansible.builtin.import_role: {name: ringkv, tasks_from: turn}

- name: Admit new nodes, one at a time
  hosts: ringkv_join
  serial: 1
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Start the node, and move its share to it
      ansible.builtin.import_role: {name: ringkv, tasks_from: join}

- name: Show the result
  hosts: nodes
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait for the cluster
      ansible.builtin.import_role: {name: ringkv, tasks_from: status}
