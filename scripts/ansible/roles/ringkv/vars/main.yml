---
# The playbooks' folder on each host. module_utils/ringkv.py names it, too.
ringkv_home: /opt/ringkv-ansible
ringkv_proof_home: "{{ ringkv_home }}/proof"

# Paths on the control machine.
ringkv_package_path: "{{ [inventory_dir, ringkv_package | expanduser] | path_join }}"
ringkv_keys_path: "{{ [inventory_dir, ringkv_keys | expanduser] | path_join }}"
ringkv_reports_path: "{{ [inventory_dir, ringkv_reports | expanduser] | path_join }}"
ringkv_local_home: "{{ inventory_dir }}/.ringkv"

ringkv_settings_table: "{{ ringkv_settings | from_yaml if ringkv_settings is string else ringkv_settings }}"
ringkv_volume: "{{ ([ringkv_data] + ringkv_drives | ringkv_words) | map('quote') | join(' ') }}"
# A member keeps its cores, whatever a later release suggests.
ringkv_chosen_cores: "{{ ringkv_cores | ringkv_text or ringkv_node.cores or ringkv_suggested.stdout }}"

# Ansible blanks a secret wherever a result has it. Unencoded, the password `ringkv` would damage paths.
ringkv_login: {user: "{{ ringkv_user }}", password: "{{ ('password:' ~ ringkv_password) | b64encode }}"}
# The results of the survey. --limit leaves nodes out.
ringkv_surveyed: "{{ groups.nodes | map('extract', hostvars) | selectattr('ringkv_node', 'defined') | map(attribute='ringkv_node') | list }}"
ringkv_serving: "{{ ringkv_surveyed | selectattr('is_serving') | list }}"
ringkv_proof_prefix: proof-{{ ringkv_serving[0].cluster.id }}-
ringkv_proof_namespace: "{{ ringkv_proof_prefix }}{{ ringkv_proof_keys | ringkv_number }}"
ringkv_proof_command: >-
  {{ ringkv_home }}/package/bin/ringkv-loadgen
  --target ringkv://{{ ringkv_serving | map(attribute='endpoint') | join(',') }}
  --secret-file secret {{ '--tls-ca ca.crt' if ringkv_serving[0].has_tls else '' }}
  {{ '--user ' ~ ringkv_user | quote if ringkv_user else '' }}
  --namespace {{ ringkv_proof_namespace }} --preset {{ ringkv_proof_preset | quote }} --keys {{ ringkv_proof_keys | ringkv_number }}
  --share {{ ansible_play_hosts_all.index(inventory_hostname) + 1 }}/{{ ansible_play_hosts_all | length }}
  --cores {{ (ringkv_proof_cores | ringkv_text or ringkv_online.stdout) | quote }} {{ ringkv_proof_flags }}

# How each kind of outage begins and ends. `link` drops the packets of the node's own ports, so SSH goes on.
ringkv_outages:
  kill:
    begin: systemctl kill --signal=KILL ringkv; systemctl stop ringkv
    end: /bin/systemctl --no-block start ringkv
  link:
    begin: >-
      nft "add table inet ringkv_outage;
      {% for hook in ['input', 'output'] %}
      add chain inet ringkv_outage {{ hook }} { type filter hook {{ hook }} priority -1; };
      {% for side in ['sport', 'dport'] %}
      add rule inet ringkv_outage {{ hook }} meta l4proto { tcp, udp } th {{ side }} { {{ ringkv_ports_in_use | join(', ') }} } drop;
      {% endfor %}{% endfor %}"
    end: /usr/sbin/nft delete table inet ringkv_outage
ringkv_ports_in_use: "{{ ringkv_surveyed | map(attribute='ports') | flatten | unique | list }}"

# A running node restarts only when the others can do without it. Before the founding it has nothing to serve.
ringkv_takes_turns: "{{ ringkv_node.is_active and ringkv_node.cluster.is_founded | default(true) }}"
# A deployment may change the port.
ringkv_endpoint: "{{ ringkv_plan.hosts[inventory_hostname].endpoint if ringkv_plan is defined else ringkv_node.endpoint }}"
ringkv_is_new_round: "{{ ringkv_action == 'restart' and 'restart' not in ringkv_surveyed | map(attribute='due') | flatten }}"

# link.yml. A file has the password if there is one, and else a copy from a folder of keys.
ringkv_other_path: "{{ [inventory_dir, ringkv_other | expanduser] | path_join }}"
ringkv_shipper_hosts: "{{ ringkv_shippers | ringkv_words or groups.nodes[:1] }}"
ringkv_ship_home: /etc/ringkv/ship
ringkv_ship_files:
  own.secret: {password: "{{ ringkv_password }}", file: "{{ ringkv_keys_path }}/secret"}
  other.secret: {password: "{{ ringkv_other_password }}", file: "{{ ringkv_other_region.keys_path }}/secret"}
  other-ca.crt: {password: "", file: "{{ ringkv_other_region.keys_path }}/ca.crt"}
ringkv_ship_flags: >-
  --host {{ ringkv_node.endpoint }} --tls-ca /etc/ringkv/tls/ca.crt --other-tls-ca {{ ringkv_ship_home }}/other-ca.crt
  --user {{ ringkv_user | default('default', true) | quote }} --secret-file {{ ringkv_ship_home }}/own.secret
  --other-user {{ ringkv_other_user | default('default', true) | quote }} --other-secret-file {{ ringkv_ship_home }}/other.secret
