---
- name: Look at the machine
  ansible.builtin.setup:
    gather_subset: ["!all", min, network]
  register: starling_seen
  ignore_unreachable: true
  # Otherwise the play would silently end here for all machines.
  any_errors_fatal: false

- name: Check that the machine can be reached
  ansible.builtin.assert:
    that: not starling_seen.unreachable | default(false)
    fail_msg: >-
      {{ inventory_hostname }} cannot be reached by SSH; nothing was changed. Start the machine, correct its line in the
      hosts file, or take it out there. SSH says: {{ starling_seen.msg | default('') | trim }}
    quiet: true

- name: Read what kind of machine the program is for
  ansible.builtin.command:
    argv: [od, -An, -v, -tx1, -N20, "{{ starling_binary }}"]
  delegate_to: localhost
  become: false
  run_once: true
  changed_when: false
  register: starling_header

- name: Check that systemd runs there
  ansible.builtin.assert:
    that: ansible_facts.service_mgr == 'systemd' or not starling_systemd | bool
    fail_msg: >-
      {{ inventory_hostname }} does not run systemd, which starts Starling; write starling_systemd=false into its line
      of the hosts file
    quiet: true

- name: Check that the program is for this machine
  ansible.builtin.assert:
    that:
      - starling_bytes[:4] | join == '7f454c46'
      - starling_bytes[18] == starling_machines[ansible_facts.architecture] | default(starling_bytes[18])
    fail_msg: >-
      {{ starling_binary }} is not a program for {{ inventory_hostname }} (Linux, {{ ansible_facts.architecture }});
      build it on such a machine, and name it with -e starling_binary=PATH
    quiet: true
  vars:
    starling_bytes: "{{ starling_header.stdout.split() }}"
    # The e_machine value in the ELF header.
    starling_machines: {x86_64: 3e, aarch64: b7, riscv64: f3}
