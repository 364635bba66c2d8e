---
starling_builds:
  - "{{ playbook_dir }}/../../target/dist/node"
  - "{{ playbook_dir }}/../../target/release/node"
starling_program: /usr/lib/starling/node
starling_staged: /usr/lib/starling/node.new
starling_units: "{{ playbook_dir }}/../systemd"
starling_part: "{{ 'scheduler' if inventory_hostname in groups['master'] else 'worker' }}"
starling_other_part: "{{ 'worker' if starling_part == 'scheduler' else 'scheduler' }}"
starling_log_command: >-
  {{ ('journalctl --output=cat --no-pager --unit=starling-%s' if starling_systemd | bool else 'tail /var/log/starling-%s.log')
     | format(starling_part) }}
starling_data_file: "{{ starling_data_directory }}/{{ starling_data_url | urlsplit('path') | basename }}"

# The addresses that a worker tries: the private one first, which needs no firewall to be open.
starling_master: "{{ hostvars[groups['master'][0]] }}"
starling_addresses: >-
  {{
    [starling_master_address | trim('[]')] if starling_master_address else
    [starling_master.ansible_facts.default_ipv4.address | default(''),
     starling_master.ansible_host | default(groups['master'][0])] | reject('equalto', '') | unique
  }}

# What stage.yml has found out about the given and the installed program.
starling_exists: "{{ starling_installed.stat.exists }}"
starling_differs: "{{ starling_given.stat.checksum != starling_installed.stat.checksum | default('') }}"
starling_new: "{{ starling_new_release.stdout | default('') | split | last | default('0') }}"
starling_old: "{{ starling_old_release.stdout | default('') | split | last | default('0') }}"

# Why the binary must not be installed, or empty. The first applicable reason is used.
starling_refusal: "{{ starling_reasons | selectattr('holds') | map(attribute='remedy') | first | default('') }}"
starling_reasons:
  - holds: "{{ starling_new_release.rc | default(0) != 0 }}"
    remedy: >-
      {{ starling_binary }} does not start on {{ inventory_hostname }}; build it on a machine with the same or an older
      distribution. It says: {{ starling_new_release.stderr | default(starling_new_release.msg | default(''), true) }}
  - holds: "{{ starling_upgrades and not starling_exists }}"
    remedy: "{{ inventory_hostname }} does not have Starling yet; run site.yml first"
  - holds: "{{ starling_differs and starling_new is version(starling_old, '<') }}"
    remedy: >-
      {{ starling_binary }} is Starling {{ starling_new }}, but {{ inventory_hostname }} already has the newer
      {{ starling_old }}; name a build of that release with -e starling_binary=PATH
  - holds: "{{ starling_differs and starling_exists and not starling_upgrades }}"
    remedy: >-
      {{ inventory_hostname }} has another build of Starling than {{ starling_binary }}; run upgrade.yml to replace it on
      all machines, or name the build that they have with -e starling_binary=PATH
  - holds: "{{ starling_trial.rc | default(0) != 0 }}"
    remedy: >-
      {{ starling_binary }} cannot work together with the cluster, or the cluster is down. To stop all nodes at the same
      time, let running programs finish (`starling jobs`), then run upgrade.yml with -e starling_stop_all=true. On
      {{ inventory_hostname }} the new program says: {{ starling_trial.stderr | default('') | trim }}
