---
- name: Try the ports
  block:
    - name: Note the time
      ansible.builtin.set_fact:
        ringkv_asked_at: "{{ now().timestamp() }}"
      run_once: true

    - name: Listen on the ports that no node has yet, and read the clock
      ringkv_ports:
        state: listening
        address: "{{ ringkv_address if 'nodes' in group_names else '' }}"
        settings: "{{ ringkv_settings_table }}"
      register: ringkv_listening

    - name: Compare the clocks
      ansible.builtin.set_fact:
        ringkv_skew: >-
          {{ dict(ansible_play_hosts | zip(ansible_play_hosts | map('extract', hostvars, ['ringkv_listening', 'time'])))
          | ringkv_wrong_clocks(now().timestamp() - ringkv_asked_at | float) }}
      run_once: true

    - name: Call the nodes
      ringkv_ports:
        state: called
        ports: >-
          {{ ansible_play_hosts | map('extract', hostvars, ['ringkv_listening', 'ports']) | flatten
          | selectattr('name', 'in', ['port', 'gossip-port'] if 'nodes' in group_names else ['port']) | list }}
      register: ringkv_called
  always:
    - name: Give the ports back
      ringkv_ports: {state: closed}

- name: Warn of a generator's clock that nothing keeps right
  ansible.builtin.debug:
    msg: "WARN clock sync: not synchronized. Remedy: install and start chrony"
  when: "'nodes' not in group_names and ringkv_listening.is_drifting"

- name: Refuse closed paths and wrong clocks
  ansible.builtin.fail:
    msg: "{{ ringkv_faults | join('\n') }}"
  vars:
    ringkv_faults: "{{ ringkv_listening.faults + ringkv_called.faults + ringkv_skew.get(inventory_hostname, []) }}"
  when: ringkv_faults | length > 0
