---
- name: Demand the other inventory, and a cluster from deploy.yml
  ansible.builtin.assert:
    that:
      - ringkv_other | length > 0
      - ringkv_node.is_managed
      - ringkv_shipper_hosts | difference(ansible_play_hosts) | length == 0
    fail_msg: link.yml needs ringkv_other, nodes that deploy.yml has set up, and ringkv_shippers among the nodes of this run
    quiet: true

# Its variables may hold passwords.
- name: Read the other inventory
  ansible.builtin.set_fact:
    ringkv_other_region: >-
      {{ lookup('pipe', 'ansible-inventory --list -i ' ~ ringkv_other_path | quote) | from_json | ringkv_region(ringkv_other_path) }}
  run_once: true

- name: Set the shippers up
  when: inventory_hostname in ringkv_shipper_hosts
  block:
    - name: Make the folder of the logins
      ansible.builtin.file: {path: "{{ ringkv_ship_home }}", state: directory, group: ringkv, mode: "0750"}

    - name: Write the logins, and the other region's CA
      ansible.builtin.copy:
        dest: "{{ ringkv_ship_home }}/{{ item }}"
        src: "{{ omit if ringkv_ship_files[item].password else ringkv_ship_files[item].file }}"
        content: "{{ ringkv_ship_files[item].password | string if ringkv_ship_files[item].password else omit }}"
        group: ringkv
        mode: "0640"
      loop: [own.secret, other.secret, other-ca.crt]
      diff: false
      no_log: "{{ ringkv_ship_files[item].password is truthy }}"
      register: ringkv_ship_logins

    - name: Link the namespaces
      ansible.builtin.command: >-
        {{ ringkv_home }}/package/bin/ringkv region link {{ ringkv_other_region.nodes | quote }} --namespace {{ item | quote }}
        {{ ringkv_ship_flags }}
      loop: "{{ ringkv_linked | ringkv_words }}"
      when: inventory_hostname == ringkv_shipper_hosts[0]
      register: ringkv_link
      changed_when: "'is linked already' not in ringkv_link.stdout"

    - name: Write the shipper's flags
      ansible.builtin.copy:
        dest: /etc/ringkv/ship.env
        content: |
          OTHERS={{ ringkv_other_region.nodes }}
          FLAGS={{ ringkv_ship_flags }} --part {{ ringkv_shipper_hosts.index(inventory_hostname) + 1 }}/{{ ringkv_shipper_hosts | length }}
        group: ringkv
        mode: "0640"
      register: ringkv_ship_env

    - name: Run the shipper
      ansible.builtin.systemd:
        name: ringkv-ship
        enabled: true
        state: "{{ 'restarted' if ringkv_ship_logins is changed or ringkv_ship_env is changed else 'started' }}"

- name: Retire former shippers
  when: inventory_hostname not in ringkv_shipper_hosts
  block:
    - name: Stop the shipper
      ansible.builtin.systemd: {name: ringkv-ship, enabled: false, state: stopped}

    - name: Remove its logins and flags
      ansible.builtin.file: {path: "{{ item }}", state: absent}
      loop: ["{{ ringkv_ship_home }}", /etc/ringkv/ship.env]
