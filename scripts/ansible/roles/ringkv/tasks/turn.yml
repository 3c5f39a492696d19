---
- name: Wait until the others can do without the node
  ringkv_cluster:
    state: stoppable
    node: "{{ ringkv_node.id }}"
    endpoints: "{{ (([ringkv_node] + ringkv_serving) | map(attribute='endpoint') | list + ringkv_plan.members | default([])) | unique }}"
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
  when: ringkv_node.is_active

- name: Begin the node's turn
  ansible.builtin.import_tasks: mark.yml
  when: ringkv_action != 'restart'

- name: Install the package
  ringkv_package: {state: installed, checksum: "{{ ringkv_release.checksum }}"}
  when: ringkv_action == 'upgrade'
  register: ringkv_installed

- name: Apply the new settings
  when: ringkv_plan is defined
  block:
    - name: Configure the node
      ansible.builtin.import_tasks: configure.yml
      vars:
        ringkv_defer: false

    - name: Tune the host for these settings
      ansible.builtin.systemd: {name: ringkv-tune, state: restarted}
      when: ringkv_tune | bool

- name: Restart the node
  ansible.builtin.import_tasks: start.yml
  vars:
    ringkv_restart: "{{ not ringkv_installed.has_restarted | default(false) }}"

# The cluster cannot be whole while more nodes that are down wait for their turn.
- name: Wait until the node is back
  ringkv_cluster:
    state: "{{ 'answering' if inventory_hostname in (groups.ringkv_due_down | default([]))[:-1] else 'rejoined' }}"
    endpoints: ["{{ ringkv_endpoint }}"]
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"

- name: End the node's turn
  ansible.builtin.command:
    cmd: find {{ ringkv_home }} -maxdepth 1 -name due.* -delete
    removes: "{{ ringkv_home }}/due.*"
