---
- name: Refuse to go on without a cluster
  ansible.builtin.fail:
    msg: "no node serves: {{ ringkv_surveyed[0].error }}"
  when: ringkv_serving | length == 0
  run_once: true

- name: End the load of an interrupted proof
  ringkv_job: {name: ringkv-proof, state: stopped}
  when: "'generators' in group_names"

- name: Remove the generator's secret and results
  ansible.builtin.file: {path: "{{ item }}", state: absent}
  loop: ["{{ ringkv_proof_home }}", /var/log/ringkv-ansible]
  when: "'generators' in group_names"

- name: Remove the proof's namespaces
  ringkv_namespaces: {endpoint: "{{ ringkv_node.endpoint }}", login: "{{ ringkv_login }}", remove: "{{ ringkv_proof_prefix }}[0-9]+"}
  when: inventory_hostname == ringkv_serving[0].name
