---
# A rolling upgrade: replaces the binary one machine at a time, workers first, while jobs keep running. A binary that
# is incompatible with the running one needs starling_stop_all: all workers stop, and the scheduler is replaced first.

- name: Check the hosts file and the program
  hosts: localhost
  connection: local
  gather_facts: false
  tasks:
    - name: Check
      ansible.builtin.import_role:
        name: starling
        tasks_from: check_controller

- name: Check the machines
  hosts: master:compute
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Check
      ansible.builtin.import_role:
        name: starling
        tasks_from: check_machines
    - name: Copy the program
      ansible.builtin.import_role:
        name: starling
        tasks_from: stage
      vars:
        starling_upgrades: true

# The scheduler stops last, so that it still knows the workers' outputs when they leave.
- name: Stop all workers, if that is asked for
  hosts: compute
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Stop
      ansible.builtin.import_role:
        name: starling
        tasks_from: stop_for_release

- name: Replace the program of the scheduler, if all workers have stopped
  hosts: master
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Replace
      ansible.builtin.import_role:
        name: starling
        tasks_from: replace
      when: starling_stop_all | bool

- name: Replace the program of each worker
  hosts: compute
  serial: 1
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Replace
      ansible.builtin.import_role:
        name: starling
        tasks_from: replace

- name: Replace the program of the scheduler, after the workers
  hosts: master
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Replace
      ansible.builtin.import_role:
        name: starling
        tasks_from: replace
      when: not starling_stop_all | bool

- name: Wait for the workers
  hosts: master
  gather_facts: false
  become: true
  tasks:
    - name: Ask the scheduler
      ansible.builtin.import_role:
        name: starling
        tasks_from: status
