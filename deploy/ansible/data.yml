---
# Copies a file to all machines: ansible-playbook data.yml -e starling_data_url=URL -e starling_data_checksum=SHA256

- name: Download the file
  hosts: master:compute
  gather_facts: false
  any_errors_fatal: true
  become: true
  tasks:
    - name: Download
      ansible.builtin.import_role:
        name: starling
        tasks_from: data
