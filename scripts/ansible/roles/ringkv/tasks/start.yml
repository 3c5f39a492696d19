---
- name: Start the node
  block:
    # systemd refuses to start a service that has failed too often.
    - name: Forget earlier failures # noqa: command-instead-of-module
      ansible.builtin.command: systemctl reset-failed ringkv
      when: not ringkv_node.is_active and ringkv_node.id is truthy
      changed_when: false
      failed_when: false

    - name: Start the service
      ansible.builtin.systemd:
        name: ringkv
        enabled: true
        state: "{{ 'restarted' if ringkv_restart | bool else 'started' }}"
  rescue:
    - name: Read the node's log
      ansible.builtin.command: journalctl --unit ringkv --lines 15 --output cat --no-pager
      register: ringkv_log
      changed_when: false

    - name: Stop at this node
      ansible.builtin.fail:
        msg: "{{ inventory_hostname }} does not start. Fix the cause, and run the playbook again.\n{{ ringkv_log.stdout }}"
