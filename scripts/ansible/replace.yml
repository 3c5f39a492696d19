---
# Gives the share of a dead node to the new node that names it in ringkv_replaces.
- name: Replace dead nodes
  ansible.builtin.import_playbook: deploy.yml
  vars:
    ringkv_variant: replace
