---
# The secret comes from the variable, the file next to the hosts file, or the master, in this order. Or it is generated.

- name: Look for the secret's file here
  ansible.builtin.stat:
    path: "{{ starling_secret_file }}"
  delegate_to: localhost
  become: false
  register: starling_secret_here

# The inventory may be in any repository, or become one later. Git exits with 0 if it ignores the file, and with 1 if it
# would take it. Outside of a repository, a folder that has the secret already is left alone, since it may be read-only.
- name: Ask git whether it ignores the secret's file # noqa: command-instead-of-module
  ansible.builtin.command:
    argv: [git, -C, "{{ starling_secret_file | dirname }}", check-ignore, --quiet, --no-index, "{{ starling_secret_file | basename }}"]
  delegate_to: localhost
  become: false
  check_mode: false
  changed_when: false
  failed_when: false
  register: starling_secret_ignored

- name: Keep the secret and its rotated copies out of git
  ansible.builtin.lineinfile:
    path: "{{ starling_secret_file | dirname | default('.', true) }}/.gitignore"
    line: "/{{ starling_secret_file | basename }}*"
    create: true
    mode: "0644"
  delegate_to: localhost
  become: false
  throttle: 1
  when:
    - not starling_secret
    - starling_secret_ignored.rc != 0
    - starling_secret_ignored.rc == 1 or not starling_secret_here.stat.exists

- name: Take the secret of a cluster that exists
  when: starling_part == 'scheduler' and not starling_secret and not starling_secret_here.stat.exists
  block:
    - name: Read the master's secret
      ansible.builtin.slurp:
        src: /etc/starling/secret
      failed_when: false
      no_log: true
      register: starling_secret_there

    - name: Write it beside the hosts file
      ansible.builtin.copy:
        content: "{{ starling_secret_there.content | b64decode }}"
        dest: "{{ starling_secret_file }}"
        mode: "0600"
      delegate_to: localhost
      become: false
      no_log: true
      when: starling_secret_there.content is defined

- name: Install the secret
  ansible.builtin.copy:
    content: "{{ starling_secret or lookup('ansible.builtin.password', starling_secret_file, length=64, chars=starling_chars) }}\n"
    dest: /etc/starling/secret
    owner: root
    group: starling
    mode: "0640"
    # After a rotation, this may be the only copy of the new secret.
    backup: true
  no_log: true
  register: starling_secret_installed
  vars:
    # If the file is missing, the lookup creates it, readable only by its owner.
    starling_chars: [ascii_letters, digits]
