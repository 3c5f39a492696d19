---
# docs/operations/fleet.md describes these. Relative paths start at the inventory's folder.
ringkv_package: ringkv.tar.gz
ringkv_keys: ringkv-keys
ringkv_reports: ringkv-reports

ringkv_address: "{{ ansible_host | default(inventory_hostname) }}"
ringkv_data: /var/lib/ringkv
ringkv_drives: []
ringkv_memory: 75%
ringkv_cores: ""
ringkv_settings: {}
ringkv_tune: true
ringkv_user: ""
ringkv_password: ""
ringkv_wait_seconds: 600

ringkv_other: ""
ringkv_other_user: ""
ringkv_other_password: ""
ringkv_linked: []
ringkv_shippers: []

ringkv_proof_preset: owner
ringkv_proof_keys: 1G
ringkv_proof_rate: 1.1M
ringkv_proof_p99_us: 1000
ringkv_proof_availability: 99.99
ringkv_proof_warmup: 30
ringkv_proof_seconds: 300
ringkv_proof_lead_seconds: 15
ringkv_proof_stop: ""
ringkv_proof_outage: kill
ringkv_proof_cores: ""
ringkv_proof_flags: ""

# The playbooks set this one.
ringkv_action: "{{ ringkv_variant | default('deploy') }}"
