---
- name: Check that the file's address is given
  ansible.builtin.assert:
    that: starling_data_url | length > 0
    fail_msg: give the file's address with -e starling_data_url=URL
    quiet: true

- name: Make the directory
  ansible.builtin.file:
    path: "{{ starling_data_directory }}"
    state: directory
    owner: starling
    group: starling
    mode: "2775"

- name: Download the file
  when: starling_part == 'scheduler' or not starling_data_once | bool
  block:
    - name: Download the file
      ansible.builtin.get_url:
        url: "{{ starling_data_url }}"
        dest: "{{ starling_data_file }}"
        checksum: "{{ starling_data_checksum | regex_replace('^([0-9a-fA-F]{64})$', 'sha256:\\1') }}"
        mode: "0644"
  rescue:
    - name: Say why it failed
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} did not get {{ starling_data_url }}, and keeps the file that it had, if any; correct
          starling_data_url or starling_data_checksum. {{ ansible_failed_result.msg }}

- name: Look at the files
  ansible.builtin.stat:
    path: "{{ starling_data_file }}"
    get_checksum: false
  register: starling_data

# Bags treat copies as the same file only if their modification times match, too.
- name: Give all copies the master's time
  ansible.builtin.command:
    argv: [touch, "--date=@{{ starling_data_time }}", "{{ starling_data_file }}"]
  when: starling_data.stat.exists and starling_data.stat.mtime != starling_data_time | float
  changed_when: true
  vars:
    starling_data_time: "{{ hostvars[groups['master'][0]].starling_data.stat.mtime | int }}"

- name: Send the file from the master to all workers
  ansible.builtin.command:
    argv:
      - "{{ starling_program }}"
      - put
      - --config=/etc/starling/node.toml
      - --secret-file=/etc/starling/secret
      - --to=all
      - --force
      - "{{ starling_data_file }}"
  when: starling_part == 'scheduler' and starling_data_once | bool
  register: starling_put
  changed_when: "'copied to' in starling_put.stdout"
