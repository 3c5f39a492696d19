---
- name: Make the missing keys and certificates
  ansible.builtin.command: >-
    sh {{ role_path | quote }}/files/keys.sh {{ ringkv_local_home | quote }}/package/bin/ringkv {{ ringkv_keys_path | quote }}
    {{ 'existing' if ringkv_surveyed | selectattr('data') | list else 'new' }}
    {{ ansible_play_hosts | map('extract', hostvars, 'ringkv_names') | map('quote') | join(' ') }}
  delegate_to: localhost
  vars: {ansible_become: false}
  run_once: true
  register: ringkv_made
  changed_when: ringkv_made.stdout != ''

- name: Install the package on a new host
  ringkv_package: {state: installed, checksum: "{{ ringkv_release.checksum }}"}
  when: not ringkv_node.data

- name: Leave a member's program as it is
  ansible.builtin.debug:
    msg: This node has another package than ringkv_package. upgrade.yml installs that.
  when: ringkv_node.data is truthy and not ringkv_present.is_installed

- name: Configure the node
  ansible.builtin.import_tasks: configure.yml
  vars:
    ringkv_defer: "{{ ringkv_takes_turns }}"

- name: Tune the host
  when: ringkv_tune | bool
  block:
    - name: Run tune.sh
      ansible.builtin.command: "{{ ringkv_home }}/package/scripts/tune.sh --apply --data {{ ringkv_data | quote }}"
      register: ringkv_tuned
      changed_when: ringkv_tuned.stdout is search('(?m)^set ')
      failed_when: ringkv_tuned.stdout is not search('set, [0-9]+ failed')

    - name: Switch irqbalance off, since it moves interrupts back to the data cores
      ansible.builtin.shell: |
        set -e
        systemctl mask --now irqbalance
        {{ ringkv_tuned.cmd | map('quote') | join(' ') }} || true
      when: ringkv_node.has_irqbalance and 'irqbalance' in ringkv_tuned.stderr
      register: ringkv_tuned_again
      changed_when: true

    - name: Show the settings that the host refuses
      ansible.builtin.debug:
        msg: "{{ ringkv_refusals }}"
      vars:
        ringkv_refusals: "{{ (ringkv_tuned_again.stderr_lines | default(ringkv_tuned.stderr_lines)) | select('match', 'tune.sh') | list }}"
      when: ringkv_refusals | length > 0

    - name: Tune the host at each boot
      ansible.builtin.systemd: {name: ringkv-tune, enabled: true, state: started}

- name: Start a founder or member
  ansible.builtin.import_tasks: start.yml
  vars:
    ringkv_restart: "{{ ringkv_configured.needs_restart and not ringkv_takes_turns }}"
  when: "'ringkv_start' in group_names or ringkv_node.data is truthy"

- name: Find the nodes that must restart
  ansible.builtin.group_by:
    key: ringkv_due_{{ 'up' if ringkv_node.is_serving else 'down' }}
  when: (ringkv_takes_turns and ringkv_configured.needs_restart) or 'deploy' in ringkv_node.due
  changed_when: false
