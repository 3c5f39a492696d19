---
# Adds the inventory's new nodes. Members keep their settings, and are not restarted.
- name: Add nodes
  ansible.builtin.import_playbook: deploy.yml
  vars:
    ringkv_variant: add
