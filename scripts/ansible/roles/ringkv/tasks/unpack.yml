---
- name: Unpack the package on the control machine
  ringkv_package: {state: unpacked, src: "{{ ringkv_package_path }}", home: "{{ ringkv_local_home }}"}
  delegate_to: localhost
  vars: {ansible_become: false}
  run_once: true
  register: ringkv_release

- name: Look for the package on the host
  ringkv_package: {state: query, checksum: "{{ ringkv_release.checksum }}"}
  register: ringkv_present

- name: Copy the package
  ansible.builtin.copy: {src: "{{ ringkv_package_path }}", dest: "{{ ringkv_home }}.package", mode: "0644"}
  when: not ringkv_present.is_unpacked

- name: Unpack the package, and try its program
  ringkv_package: {state: unpacked, src: "{{ ringkv_home }}.package", checksum: "{{ ringkv_release.checksum }}"}
  when: not ringkv_present.is_unpacked
