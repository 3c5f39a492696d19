---
- name: Wait until the cluster can do without the node
  ringkv_cluster:
    state: stoppable
    node: "{{ hostvars[ringkv_proof_stop].ringkv_node.id }}"
    endpoints: ["{{ hostvars[ringkv_proof_stop].ringkv_node.endpoint }}"]
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true

- name: Choose the common start by a generator's clock
  ansible.builtin.command: date +%s --date '{{ ringkv_proof_lead_seconds | ringkv_duration + ansible_play_hosts | length }} seconds'
  when: ringkv_phase == 'outage' or ansible_play_hosts | length > 1
  run_once: true
  register: ringkv_common_start
  changed_when: false

- name: Start the load {{ ringkv_phase }}
  ringkv_job:
    name: ringkv-proof
    state: started
    folder: "{{ ringkv_proof_home }}"
    command: >-
      {{ ringkv_proof_command }} --rate {{ ringkv_proof_rate | ringkv_number }} --check --json {{ ringkv_phase }}.json
      {{ '--verify-all' if ansible_loop.last and ringkv_proof_flags is not search('--ttl|del=') else '--verify' }}
      --warmup {{ ringkv_proof_warmup | ringkv_duration }} --seconds {{ ringkv_proof_seconds | ringkv_duration }}
      {{ '' if ringkv_common_start is skipped else '--start-at ' ~ ringkv_common_start.stdout }}

# The node's own systemd ends the outage, also if this playbook is interrupted.
- name: Take the node away from the first fifth of the load to the third
  ringkv_job:
    name: ringkv-outage
    state: started
    command: >-
      /bin/sh -c 'wait_until() { while [ `date +%s` -lt "$1" ]; do sleep 0.2; done; };
      wait_until {{ ringkv_counted_from | int + ringkv_proof_seconds | ringkv_duration // 5 }};
      {{ ringkv_outages[ringkv_proof_outage].begin }};
      wait_until {{ ringkv_counted_from | int + ringkv_proof_seconds | ringkv_duration * 3 // 5 }}'
    finally: "{{ ringkv_outages[ringkv_proof_outage].end }}"
  vars:
    ringkv_counted_from: "{{ ringkv_common_start.stdout | int + ringkv_proof_warmup | ringkv_duration }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true

- name: Wait for the load
  ringkv_job: {name: ringkv-proof, state: finished}
  register: ringkv_load
  # With these codes there is a result, and the merge judges it.
  failed_when: ringkv_load.code not in [0, 1, 3, 5, 6]

- name: Fetch the result
  ansible.builtin.fetch:
    src: "{{ ringkv_proof_home }}/{{ ringkv_phase }}.json"
    dest: "{{ ringkv_report }}/{{ ringkv_phase }}-{{ inventory_hostname }}.json"
    flat: true

- name: Wait until the node is back
  ringkv_cluster:
    state: rejoined
    endpoints: ["{{ hostvars[ringkv_proof_stop].ringkv_node.endpoint }}"]
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds | ringkv_duration }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true
