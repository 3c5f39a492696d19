---
- name: Refuse a proof that cannot run
  ansible.builtin.fail:
    msg: "{{ ringkv_refusal }}"
  vars:
    ringkv_refusal: >-
      {% if not groups.generators | default([]) %}no host is in the group [generators]
      {% elif ansible_limit is defined and not query('inventory_hostnames', ansible_limit) | intersect(groups.generators) %}--limit has no generator
      {% elif not ringkv_serving %}no node serves. {{ inventory_hostname }}: {{ ringkv_node.error or 'it sees no majority' }}
      {% elif ringkv_proof_stop and ringkv_proof_stop not in ansible_play_hosts %}ringkv_proof_stop must name a node, such as {{ inventory_hostname }}
      {% elif ringkv_proof_stop and ringkv_proof_outage == 'link' and not hostvars[ringkv_proof_stop].ringkv_node.has_nft %}install nftables on that node
      {% endif %}
  when: ringkv_refusal is truthy
  run_once: true

- name: End the outage of an interrupted proof
  ringkv_job: {name: ringkv-outage, state: stopped}
  when: ringkv_node.has_outage

- name: Prepare the namespace at one node
  when: inventory_hostname == ringkv_serving[0].name
  block:
    - name: List the namespaces
      ringkv_namespaces: {endpoint: "{{ ringkv_node.endpoint }}", login: "{{ ringkv_login }}"}
      register: ringkv_listed

    - name: Refuse to fill the disks
      ansible.builtin.fail:
        msg: >-
          {{ ringkv_proof_keys }} keys need about {{ ringkv_needed | int | human_readable }} on each node, and {{ ringkv_fullest.name }} has
          {{ ringkv_fullest.free_bytes | human_readable }} free. Set ringkv_proof_keys lower, or run clean.yml.
      vars:
        # Three copies of 1 KiB and a key, and half as much again for compaction.
        ringkv_needed: "{{ ringkv_proof_keys | ringkv_number * 3 * 1650 // ringkv_node.cluster.nodes | length }}"
        ringkv_fullest: "{{ ringkv_serving | sort(attribute='free_bytes') | first }}"
      when: ringkv_proof_namespace not in ringkv_listed.names and ringkv_needed | int > ringkv_fullest.free_bytes
