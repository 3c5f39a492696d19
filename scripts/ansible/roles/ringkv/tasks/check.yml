---
- name: Get the scripts
  ansible.builtin.import_tasks: unpack.yml

- name: Prepare the drives
  ansible.builtin.import_tasks: drives.yml

- name: Choose data cores that leave CPUs to interrupts
  ansible.builtin.command: "{{ ringkv_home }}/package/scripts/tune.sh --suggest-cores"
  when: ringkv_cores | ringkv_text == ''
  register: ringkv_suggested
  changed_when: false
  # Releases before 0.1.12 lack the flag. Their nodes use all CPUs.
  failed_when: ringkv_suggested.rc not in [0, 2]

- name: Run preflight.sh
  ansible.builtin.command: >-
    {{ ringkv_home }}/package/scripts/preflight.sh --json --binary {{ ringkv_home }}/package/bin/ringkv
    --data {{ ringkv_data | quote }} --cores {{ ringkv_chosen_cores | ringkv_text | quote }}
  when: ringkv_action == 'deploy' or not ringkv_node.data
  register: ringkv_preflight
  changed_when: false
  failed_when: not ringkv_preflight.stdout.startswith('{')

- name: Show what slows the host down, and refuse a host that is not fit
  ansible.builtin.debug:
    msg: |-
      {% for row in ringkv_findings %}
      {{ row.status | upper }} {{ row.name }}: {{ row.found }}; wanted: {{ row.wanted }}. Remedy: {{ row.mend }}
      {% endfor %}
  vars:
    # The service has its own limits, and a deployment is about to tune the host.
    ringkv_findings: >-
      {{ (ringkv_preflight.stdout | from_json).checks | selectattr('status', 'in', ['warn', 'fail'])
      | rejectattr('mend', 'search', 'ulimit|tune.sh' if ringkv_will_tune | default(false) | bool else 'ulimit') | list }}
  when: ringkv_preflight is not skipped and ringkv_findings | length > 0
  failed_when: ringkv_preflight.rc != 0
