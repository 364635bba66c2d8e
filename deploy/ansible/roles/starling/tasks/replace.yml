---
# A stopping worker hands its outputs to the others, and a scheduler recovers its jobs from its data directory.

- name: Replace the program
  when: starling_differs
  block:
    - name: Stop the node
      ansible.builtin.import_tasks: control.yml
      vars:
        starling_unit: "starling-{{ starling_part }}"
        starling_state: stopped

    - name: Install the program
      ansible.builtin.command:
        argv: [mv, "{{ starling_staged }}", "{{ starling_program }}"]
        removes: "{{ starling_staged }}"

# An earlier run may have been interrupted between installing the new binary and starting it.
- name: Start the node
  ansible.builtin.include_tasks: start.yml
  vars:
    starling_state: started

- name: Wait until the others are back, too
  ansible.builtin.include_tasks: status.yml
  when: starling_differs and not starling_stop_all | bool
