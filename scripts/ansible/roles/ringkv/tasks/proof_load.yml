---
- name: Wait until the cluster can do without the node
  ringkv_cluster:
    state: stoppable
    node: "{{ hostvars[ringkv_proof_stop].ringkv_node.id }}"
    endpoints: ["{{ hostvars[ringkv_proof_stop].ringkv_node.endpoint }}"]
    login: "{{ ringkv_login }}"
    seconds: "{{ ringkv_wait_seconds }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true

- name: Choose the common start by a generator's clock
  ansible.builtin.command: date +%s --date '{{ ringkv_proof_lead_seconds | int + ansible_play_hosts | length }} seconds'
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
      {{ ringkv_proof_command }} --rate {{ ringkv_proof_rate | ringkv_number }} --check --verify --json {{ ringkv_phase }}.json
      --warmup {{ ringkv_proof_warmup | int }} --seconds {{ ringkv_proof_seconds | int }}
      {{ '' if ringkv_common_start is skipped else '--start-at ' ~ ringkv_common_start.stdout }}

# The node's own systemd ends the outage, also if this playbook is interrupted.
- name: Kill the node after a fifth of the load, and keep it down for the rest
  ringkv_job:
    name: ringkv-outage
    state: started
    command: >-
      /bin/sh -c 'wait_until() { while [ `date +%s` -lt "$1" ]; do sleep 0.2; done; };
      wait_until {{ ringkv_counted_from | int + ringkv_proof_seconds | int // 5 }};
      systemctl kill --signal=KILL ringkv; systemctl stop ringkv;
      wait_until {{ ringkv_counted_from | int + ringkv_proof_seconds | int }}'
    finally: /bin/systemctl --no-block start ringkv
  vars:
    ringkv_counted_from: "{{ ringkv_common_start.stdout | int + ringkv_proof_warmup | int }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true

- name: Wait for the load
  ringkv_job: {name: ringkv-proof, state: finished, folder: "{{ ringkv_proof_home }}"}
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
    seconds: "{{ ringkv_wait_seconds }}"
  delegate_to: "{{ ringkv_proof_stop or inventory_hostname }}"
  when: ringkv_phase == 'outage'
  run_once: true
