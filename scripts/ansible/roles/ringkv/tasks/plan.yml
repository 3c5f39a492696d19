---
- name: Check the host
  ansible.builtin.import_tasks: check.yml
  vars:
    ringkv_will_deploy: true
    ringkv_will_tune: "{{ ringkv_tune }}"

- name: Collect the host's variables
  ansible.builtin.set_fact:
    ringkv_names: "{{ ringkv_address }},{{ inventory_hostname }}"
    ringkv_wish:
      found: "{{ ringkv_node }}"
      id: "{{ ringkv_id | default('') }}"
      rack: "{{ ringkv_rack | default('') }}"
      replaces: "{{ ringkv_replaces | default('') }}"
      address: "{{ ringkv_address }}"
      data: "{{ ringkv_data }}"
      memory: "{{ ringkv_memory }}"
      cores: "{{ ringkv_chosen_cores }}"
      settings: "{{ ringkv_settings_table }}"

- name: Compare the inventory with the cluster
  ansible.builtin.set_fact:
    ringkv_plan: "{{ ansible_play_hosts | map('extract', hostvars, 'ringkv_wish') | list | ringkv_plan(ringkv_action, groups.nodes | length) }}"
  run_once: true

- name: Refuse an inventory that does not fit the cluster
  ansible.builtin.fail:
    msg: "{{ ringkv_plan.errors | join('\n') }}"
  when: ringkv_plan.errors | length > 0
  run_once: true

- name: Take back a founding that has not come about
  when: ringkv_plan.begins_anew and ringkv_node.data is truthy
  block:
    - name: Stop all founders, and make sure that none has stored anything
      ringkv_blank: {state: stopped, data: "{{ ringkv_node.data }}"}

    - name: Empty their folders
      ringkv_blank: {state: emptied, data: "{{ ringkv_node.data }}"}

    - name: Read their state again
      ansible.builtin.include_tasks: survey.yml

- name: Group the hosts by their next step
  ansible.builtin.group_by:
    key: ringkv_{{ ringkv_plan.hosts[inventory_hostname].step }}
  changed_when: false
