---
- name: Read the node's state
  ringkv_info:
    name: "{{ inventory_hostname }}"
    address: "{{ ringkv_address }}"
    data: "{{ ringkv_data }}"
    login: "{{ ringkv_login }}"
  register: ringkv_node
