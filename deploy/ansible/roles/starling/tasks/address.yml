---
- name: Find an address at which the master answers
  ansible.builtin.shell:
    cmd: |
      for address in $ADDRESSES; do
        if timeout 3 bash -c '</dev/tcp/$0/$1' "$address" "$PORT"; then
          echo "$address"
          exit
        fi
      done
      exit 1
    executable: /bin/bash
  environment:
    ADDRESSES: "{{ starling_addresses | join(' ') }}"
    PORT: "{{ starling_port }}"
  when: starling_part == 'worker'
  changed_when: false
  failed_when: false
  register: starling_found

- name: Check that the master answers
  ansible.builtin.assert:
    that: starling_part == 'scheduler' or starling_found.rc == 0
    fail_msg: >-
      {{ inventory_hostname }} does not reach port {{ starling_port }} of {{ groups['master'][0] }} at
      {{ starling_addresses | join(' or ') }}; open the port in the firewall of {{ groups['master'][0] }}, or give the
      right address with -e starling_master_address=ADDRESS
    quiet: true

- name: Keep the address
  ansible.builtin.set_fact:
    # Without brackets, the port would be read as a part of an IPv6 address.
    starling_join: "{{ '[' ~ starling_host ~ ']' if ':' in starling_host else starling_host }}:{{ starling_port }}"
  vars:
    starling_host: "{{ '127.0.0.1' if starling_part == 'scheduler' else starling_found.stdout }}"
