---
- name: End the load of an interrupted proof
  ringkv_job: {name: ringkv-proof, state: stopped}

- name: Get the generator
  ansible.builtin.import_tasks: unpack.yml

- name: Begin with an empty namespace
  when: ringkv_proof_namespace not in hostvars[ringkv_serving[0].name].ringkv_listed.names
  block:
    - name: Forget the fill of an earlier namespace of that name
      ansible.builtin.file: {path: "{{ ringkv_proof_home }}/{{ ringkv_proof_namespace }}.fill", state: absent}

    - name: Create the namespace
      ringkv_namespaces: {endpoint: "{{ ringkv_serving[0].endpoint }}", login: "{{ ringkv_login }}", create: "{{ ringkv_proof_namespace }}"}
      delegate_to: "{{ ringkv_serving[0].name }}"
      run_once: true

- name: Remove earlier results, and list the generator's CPUs
  ansible.builtin.shell: |
    set -e
    install -d -m 0700 {{ ringkv_proof_home }}
    rm -f {{ ringkv_proof_home }}/*.json
    cat /sys/devices/system/cpu/online
  register: ringkv_online
  changed_when: false

- name: Copy the CA and the secret
  ansible.builtin.copy: {src: "{{ ringkv_keys_path }}/{{ item }}", dest: "{{ ringkv_proof_home }}/{{ item }}", mode: "0600"}
  loop: "{{ (['ca.crt'] if ringkv_serving[0].has_tls else []) + ([] if ringkv_password else ['secret']) }}"
  diff: false

- name: Copy the user's password
  ansible.builtin.copy: {content: "{{ ringkv_password | string }}", dest: "{{ ringkv_proof_home }}/secret", mode: "0600"}
  when: ringkv_password is truthy
  no_log: true
  diff: false

- name: Start the fill
  ringkv_job:
    name: ringkv-proof
    state: started
    folder: "{{ ringkv_proof_home }}"
    command: "{{ ringkv_proof_command }} --fill --resume {{ ringkv_proof_namespace }}.fill"

- name: Wait for the fill. Each generator logs its progress in /var/log/ringkv-ansible
  ringkv_job: {name: ringkv-proof, state: finished}
  register: ringkv_fill
  failed_when: ringkv_fill.code != 0

- name: Name the report's folder
  ansible.builtin.set_fact:
    ringkv_report: "{{ ringkv_reports_path }}/{{ now(true, '%Y-%m-%dT%H%M%SZ') }}"
  run_once: true

- name: Run the loads
  ansible.builtin.include_tasks: proof_load.yml
  loop: "{{ ['steady', 'outage'] if ringkv_proof_stop else ['steady'] }}"
  loop_control: {loop_var: ringkv_phase, extended: true}

- name: Merge the results
  ansible.builtin.command:
    chdir: "{{ ringkv_report }}"
    cmd: >-
      {{ ringkv_local_home | quote }}/package/bin/ringkv-loadgen merge
      {% for host in ansible_play_hosts %} steady-{{ host | quote }}.json{% endfor %}
      {% if ringkv_proof_stop %} --outage{% for host in ansible_play_hosts %} outage-{{ host | quote }}.json{% endfor %}{% endif %}
      --min-rate {{ ringkv_proof_rate | ringkv_number }} --max-p99-us {{ ringkv_proof_p99_us | ringkv_duration('us') }}
      --min-availability {{ ringkv_proof_availability | quote }} --json report.json --html report.html --hdr-log report.hlog
      --title '{{ ringkv_serving[0].cluster.nodes | length }} nodes, {{ ringkv_proof_stop or "none" }}
      {{ "cut off" if ringkv_proof_outage == "link" else "stopped" }}'
  delegate_to: localhost
  vars: {ansible_become: false}
  run_once: true
  register: ringkv_merged
  changed_when: true
  failed_when: ringkv_merged.stdout is not search('(?m)^verdict')

- name: Give the verdict
  ansible.builtin.debug:
    msg: |-
      {{ ringkv_merged.stdout }}
      {% if not ringkv_proof_stop %}
      No node was stopped. To measure the loss of one, add: -e ringkv_proof_stop={{ groups.nodes[-1] }}
      {% endif %}
      The report is {{ ringkv_report }}/report.html
      The namespace {{ ringkv_proof_namespace }} stays for the next proof. clean.yml removes it.
  run_once: true

- name: Fail unless the proof has passed
  ansible.builtin.fail:
    msg: "{{ ringkv_merged.stdout_lines[-1] }}"
  when: ringkv_merged.rc != 0
  run_once: true
