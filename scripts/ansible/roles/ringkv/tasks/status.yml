---
- name: Wait until nothing moves
  ringkv_cluster:
    state: settled
    racks: "{{ ringkv_plan.racks | default({}) }}"
    endpoints: "{{ ringkv_plan.members | default([ringkv_endpoint]) }}"
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
  delegate_to: "{{ (ringkv_serving + [ringkv_node])[0].name }}"
  run_once: true
  register: ringkv_settled

- name: Show the cluster
  ansible.builtin.debug:
    msg: "{{ ringkv_settled.status }}"
  run_once: true
