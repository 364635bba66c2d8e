---
# Set any of these in the hosts file under [all:vars], or with `-e NAME=VALUE`.

# The program to install: the newest kind of build that exists here.
starling_binary: >-
  {{ lookup('ansible.builtin.first_found', starling_builds, skip=True) or (playbook_dir ~ '/../../target/dist/node') }}

# The address at which workers reach the master. Without one, each worker tries the master's private and public ones.
starling_master_address: ""
starling_port: 8786

# The cluster's secret. Without one, the first run generates it and stores it in the file.
starling_secret: ""
starling_secret_file: "{{ inventory_dir }}/starling-secret"

# Further options of the scheduler and the workers, by their names in the configuration file, such as
# {"threads": 4, "memory-limit": "8GiB"}.
starling_scheduler_options: {}
starling_worker_options: {}

# Who may use the cluster from its machines, besides root.
starling_users: "{{ [ansible_user | default('root')] | difference(['root']) }}"

# Whether the command `starling` is also called `node`, where no other command has this name.
starling_node_command: true

# Whether systemd runs the services. Otherwise Debian's start-stop-daemon starts the commands of the same units, with
# their logs in /var/log. They are then not sandboxed, and only site.yml restarts them after a crash or a reboot.
starling_systemd: true

# The longest time to wait for all workers, in seconds.
starling_wait_seconds: 120

# Whether upgrade.yml stops the whole cluster. This is needed if the new binary is incompatible with the running one.
starling_stop_all: false

# Set by upgrade.yml, which alone may replace an installed program.
starling_upgrades: false

# The file that data.yml copies to all machines.
starling_data_url: ""
starling_data_checksum: ""
starling_data_directory: /srv/starling
# Whether only the master downloads the file and sends it to the others.
starling_data_once: false
