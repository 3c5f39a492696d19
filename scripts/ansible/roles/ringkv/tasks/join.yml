---
- name: Wait until the founders have their racks, and nothing moves
  ringkv_cluster:
    state: settled
    racks: "{{ ringkv_plan.racks }}"
    endpoints: "{{ ringkv_plan.members }}"
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
  when: ringkv_action == 'deploy'

- name: Start the node on standby
  ansible.builtin.import_tasks: start.yml
  vars:
    ringkv_restart: false

- name: Let the node in
  ringkv_cluster:
    state: listed
    node: "{{ ringkv_id | ringkv_text }}"
    dead: "{{ ringkv_replaces | default('') | ringkv_text }}"
    endpoints: "{{ ringkv_plan.members }}"
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"

- name: Wait until the node has its share
  ringkv_cluster:
    state: settled
    racks: "{{ {ringkv_id | ringkv_text: ringkv_rack | ringkv_text} }}"
    endpoints: ["{{ ringkv_endpoint }}"]
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
