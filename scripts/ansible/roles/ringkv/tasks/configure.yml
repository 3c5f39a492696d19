---
- name: Write settings, keys and certificate
  ringkv_config:
    settings: "{{ ringkv_plan.hosts[inventory_hostname].settings }}"
    endpoint: "{{ ringkv_plan.hosts[inventory_hostname].endpoint }}"
    founds: "{{ ringkv_plan.hosts[inventory_hostname].founds }}"
    defer: "{{ ringkv_defer }}"
    # A key may be any bytes, and the lookup `file` reads only text.
    files:
      secret: "{{ lookup('pipe', ringkv_encode ~ 'secret') }}"
      cluster.key: "{{ lookup('pipe', ringkv_encode ~ 'cluster.key') }}"
      tls/ca.crt: "{{ lookup('pipe', ringkv_encode ~ 'ca.crt') }}"
      tls/tls.crt: "{{ lookup('pipe', ringkv_encode ~ ringkv_address | quote ~ '/tls.crt') }}"
      tls/tls.key: "{{ lookup('pipe', ringkv_encode ~ ringkv_address | quote ~ '/tls.key') }}"
  vars:
    ringkv_encode: base64 -w0 {{ ringkv_keys_path | quote }}/
  register: ringkv_configured
