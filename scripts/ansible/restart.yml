---
# Restarts one node at a time. After an interruption it restarts only the rest.
- name: Restart the nodes
  ansible.builtin.import_playbook: upgrade.yml
  vars:
    ringkv_variant: restart
