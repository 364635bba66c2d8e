---
# Removes the service of the previous role from a machine that was moved to the other group.

- name: Look for the other service
  ansible.builtin.stat:
    path: "/etc/systemd/system/starling-{{ starling_other_part }}.service"
  register: starling_other_unit

- name: Remove the other service
  when: starling_other_unit.stat.exists
  block:
    - name: Stop it
      ansible.builtin.import_tasks: control.yml
      vars:
        starling_unit: "starling-{{ starling_other_part }}"
        starling_state: stopped
        starling_enabled: false

    - name: Delete its files
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop:
        - "/etc/systemd/system/starling-{{ starling_other_part }}.service"
        - "/etc/starling/{{ starling_other_part }}.toml"

    # If it became a scheduler again, the machine would try to rejoin its old cluster.
    - name: Put the data of an earlier scheduler aside
      ansible.builtin.command:
        argv: [mv, /var/lib/starling/scheduler, "/var/lib/starling/scheduler-until-{{ now(fmt='%Y%m%dT%H%M%S') }}"]
        removes: /var/lib/starling/scheduler
      when: starling_part == 'worker'
