---
- name: Stop the worker
  ansible.builtin.import_tasks: control.yml
  vars:
    starling_unit: starling-worker
    starling_state: stopped
  when: starling_differs and starling_stop_all | bool
