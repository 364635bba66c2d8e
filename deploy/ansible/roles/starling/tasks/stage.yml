---
# Stages the binary next to the installed one if they differ, and fails if this playbook must not replace it.

- name: Look at the given program
  ansible.builtin.stat:
    path: "{{ starling_binary }}"
  delegate_to: localhost
  become: false
  run_once: true
  register: starling_given

- name: Look at the installed program
  ansible.builtin.stat:
    path: "{{ starling_program }}"
  register: starling_installed

- name: Make the program's directory
  ansible.builtin.file:
    path: "{{ starling_program | dirname }}"
    state: directory
    mode: "0755"
  when: not starling_exists

- name: Copy the program
  ansible.builtin.copy:
    src: "{{ starling_binary }}"
    dest: "{{ starling_staged }}"
    mode: "0755"
  when: starling_differs

- name: Ask the given program for its release
  ansible.builtin.command:
    argv: ["{{ starling_staged }}", --version]
  when: starling_differs
  changed_when: false
  failed_when: false
  register: starling_new_release

- name: Ask the installed program for its release
  ansible.builtin.command:
    argv: ["{{ starling_program }}", --version]
  when: starling_differs and starling_exists
  changed_when: false
  failed_when: false
  register: starling_old_release

# The nodes admit it only if they have a protocol version in common.
- name: Try the given program on the running cluster
  ansible.builtin.command:
    argv: ["{{ starling_staged }}", status, --config=/etc/starling/node.toml, --secret-file=/etc/starling/secret]
  when: starling_differs and starling_exists and starling_upgrades and not starling_stop_all | bool
  changed_when: false
  failed_when: false
  register: starling_trial

- name: Delete the copy of a refused program
  ansible.builtin.file:
    path: "{{ starling_staged }}"
    state: absent
  when: starling_refusal | length > 0

- name: Refuse the program
  ansible.builtin.fail:
    msg: "{{ starling_refusal }}. No node was stopped or changed."
  when: starling_refusal | length > 0
