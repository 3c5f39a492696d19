---
# The mark stays until the node is back, so an interrupted run resumes here.
- name: Mark the node as due for a restart
  ansible.builtin.command:
    cmd: install -D -m 0644 /dev/null {{ ringkv_home }}/due.{{ ringkv_action }}
    creates: "{{ ringkv_home }}/due.{{ ringkv_action }}"
