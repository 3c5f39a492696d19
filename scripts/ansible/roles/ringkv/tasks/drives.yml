---
- name: Refuse drives that have data
  ansible.builtin.script: volume.sh check {{ ringkv_volume }}
  when: ringkv_drives is truthy
  changed_when: false

- name: Make the volume
  when: ringkv_drives is truthy and ringkv_will_deploy is defined
  block:
    - name: Read all of each drive, and make one volume of them
      ansible.builtin.script: volume.sh make {{ ringkv_volume }}
      register: ringkv_mounted
      changed_when: ringkv_mounted.stdout != ''

    - name: Look for a node's data on it
      ansible.builtin.include_tasks: survey.yml
