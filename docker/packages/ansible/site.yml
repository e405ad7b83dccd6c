---
# Forms a cluster, enrolls its routers, and upgrades both. docker/packages/README.md explains how to use it:
#   ansible-playbook -i inventory.ini site.yml -e pilothouse_package="$PWD/pilothouse_0.14.0-1_amd64.deb"
#
# Ansible ends a run only if a whole batch fails at once, and a host that has dropped out earlier prevents that. So each
# play checks for itself that the hosts before it have finished.

- name: Install the package, which starts and restarts nothing
  hosts: controllers:routers
  become: true
  gather_facts: false
  tasks:
    - name: Stop if our own settings are those of another cluster # noqa: run-once[task]
      ansible.builtin.assert:
        that: groups.controllers | map('lower') | intersect(endpoints | map('urlsplit', 'hostname')) | length > 0
        quiet: true
        fail_msg: "{{ client_settings }} names no controller of this inventory. Give each cluster an XDG_CONFIG_HOME of its own."
      when: client_settings is file
      run_once: true
      vars:
        client_settings: &client_settings "{{ lookup('env', 'XDG_CONFIG_HOME') or '~/.config' | expanduser }}/pilothouse/client.toml"
        endpoints: "{{ lookup('file', client_settings) | regex_findall('https://[^\"]+') }}"
    - name: Copy the package
      ansible.builtin.copy: { src: "{{ pilothouse_package }}", dest: /var/cache/pilothouse.deb, mode: "0644" }
      register: package_file
    - name: Install the package
      ansible.builtin.apt: { deb: /var/cache/pilothouse.deb, allow_downgrade: "{{ pilothouse_downgrade | default(false) }}" }
      # A dry run has not copied the new package.
      when: not (ansible_check_mode and package_file.changed)
    - name: Find out what the host already has
      ansible.builtin.find:
        paths: [/var/lib/pilothouse, /etc/pilothouse]
        recurse: true
        depth: 2
        patterns: [controller.toml, router.toml, invitation]
      register: found
    - name: Remember what the host already has
      ansible.builtin.set_fact:
        host_files: "{{ found.files | map(attribute='path') | map('basename') }}"
        # `--limit routers` leaves out every controller, also one whose host is a router too.
        controllers_of_run: "{{ [] if ansible_limit | default('') == 'routers' else groups.controllers | select('in', ansible_play_hosts_all) }}"
    - name: Admit the host to the controllers' play
      ansible.builtin.group_by: { key: pilothouse_controllers }
      when: inventory_hostname in controllers_of_run
      changed_when: false
    - name: Note that the host has the package
      ansible.builtin.group_by: { key: pilothouse_installed }
      changed_when: false

- name: Start the controllers
  hosts: pilothouse_controllers
  any_errors_fatal: true
  become: true
  gather_facts: false
  vars:
    invitations: "{{ '~/pilothouse-invitations' | expanduser }}"
    invitation: "{{ invitations }}/{{ inventory_hostname | lower }}.invitation"
    client_settings: *client_settings
    # A host that --limit leaves out does not count as blank.
    blank_hosts: "{{ groups.controllers | map('extract', hostvars) | selectattr('host_files', 'defined') | rejectattr('host_files') }}"
    missing_hosts: "{{ controllers_of_run | difference(groups.pilothouse_controllers) }}"
  tasks:
    - name: Stop if a controller's host has dropped out # noqa: run-once[task]
      ansible.builtin.assert:
        that: missing_hosts | length == 0
        quiet: true
        fail_msg: >-
          The package could not be installed on {{ missing_hosts | join(', ') }}; the error is above. Repair that, and repeat
          this playbook. To work only on the routers, add `--limit routers`.
      run_once: true
    - name: End a dry run for a host that has no controller
      when: ansible_check_mode and 'controller.toml' not in host_files
      block:
        - name: Report that the host would get a controller
          ansible.builtin.group_by: { key: pilothouse_finished_controllers }
          changed_when: true
        - name: Leave the host out
          ansible.builtin.meta: end_host

    - name: Create the CA and the invitations, if there is no cluster yet # noqa: run-once[task]
      when: blank_hosts | length == groups.controllers | length
      run_once: true
      delegate_to: localhost
      # The keyword `become: false` would lose against `ansible_become` in the inventory.
      vars: &without_sudo { ansible_become: false }
      block:
        - name: Create a private folder for the invitations
          ansible.builtin.file: { path: "{{ invitations }}", state: directory, mode: "0700" }
        - name: Run cluster init
          ansible.builtin.command:
            argv: "{{ ['pilothouse', 'cluster', 'init'] + groups.controllers }}"
            chdir: "{{ invitations }}"
            creates: "{{ client_settings }}"

    - name: Invite a host that has no controller
      when: "'controller.toml' not in host_files"
      block:
        - name: Stop if this machine knows no cluster
          ansible.builtin.assert:
            that: client_settings is file
            quiet: true
            fail_msg: >-
              {{ client_settings }} is missing. To form a new cluster, repeat this playbook for all controllers. If the cluster
              exists, run the playbook on the machine that has its CA.
        - name: Stop if the host has no unused invitation
          ansible.builtin.assert:
            that: invitation is file or 'invitation' in host_files
            quiet: true
            fail_msg: >-
              {{ inventory_hostname }} has no controller and no invitation. If it has lost its data for good, run
              `pilothouse cluster remove {{ inventory_hostname | lower }}`. Then, or if it is a new host, run
              `pilothouse cluster invite {{ inventory_hostname }} --out {{ invitation }}`, and repeat this playbook.
        - name: Copy the invitation
          ansible.builtin.copy: { src: "{{ invitation }}", dest: /etc/pilothouse/invitation, owner: pilothouse-controller, mode: "0600" }
          when: invitation is file
          no_log: true
        - name: Let the first start use the invitation
          ansible.builtin.copy:
            content: "OPTIONS=--invitation /etc/pilothouse/invitation\n"
            dest: /etc/default/pilothouse-controller
            mode: "0644"

    # This comes before the start. So a host that is reinstalled later can never get an invitation that it has used.
    - name: Delete our copy of the invitation
      ansible.builtin.file: { path: "{{ invitation }}", state: absent }
      delegate_to: localhost
      vars: *without_sudo
    - name: Start the controller
      ansible.builtin.systemd_service: { name: pilothouse-controller, enabled: true, state: started }
    - name: Wait until the controller has used its invitation
      ansible.builtin.wait_for: { path: /var/lib/pilothouse/controller/controller.toml }
      when: "'controller.toml' not in host_files"
    - name: Delete the host's copy of the invitation
      ansible.builtin.file: { path: /etc/pilothouse/invitation, state: absent }
    - name: Wait until all controllers are healthy # noqa: run-once[task]
      ansible.builtin.command: pilothouse check --wait
      changed_when: false
      check_mode: false
      run_once: true
      delegate_to: localhost
      vars: *without_sudo
    - name: Ask the controller for its leader
      ansible.builtin.command: pilothouse status --output json
      changed_when: false
      check_mode: false
      register: status
    - name: Tell the leader from the followers
      ansible.builtin.group_by:
        key: "pilothouse_{{ 'leader' if (status.stdout | from_json).id == (status.stdout | from_json).leader else 'followers' }}"
      changed_when: false

- name: Upgrade one controller at a time, the leader last
  hosts: pilothouse_followers:pilothouse_leader
  serial: 1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    # The kernel marks the binary of a process as deleted once a package has replaced it. So a run can be repeated.
    - name: Find the controller's binary
      ansible.builtin.shell: readlink --verbose "/proc/$(systemctl show --property MainPID --value pilothouse-controller)/exe"
      become: true
      changed_when: false
      check_mode: false
      register: binary
    - name: Upgrade a controller that runs a replaced binary
      when: "'(deleted)' in binary.stdout"
      block:
        - name: Restart the controller
          ansible.builtin.systemd_service: { name: pilothouse-controller, state: restarted }
          become: true
        - name: Wait until all controllers are healthy again
          ansible.builtin.command: pilothouse check --wait
          changed_when: false
          delegate_to: localhost
          vars: *without_sudo
    - name: Note that the controller has finished
      ansible.builtin.group_by: { key: pilothouse_finished_controllers }
      changed_when: false

# Without `any_errors_fatal`: it would send the whole batch into `rescue`, also the routers that have applied the file.
- name: Enroll, upgrade and configure the routers, beginning with one
  hosts: routers:&pilothouse_installed
  serial: [1, 10%, 100%]
  become: true
  gather_facts: false
  vars:
    failed_controllers: "{{ controllers_of_run | difference(groups.pilothouse_finished_controllers | default([])) }}"
    earlier_routers: "{{ ansible_play_hosts_all[: ansible_play_hosts_all.index(ansible_play_batch[0])] }}"
    failed_routers: "{{ earlier_routers | difference(groups.pilothouse_finished_routers | default([])) }}"
  tasks:
    - name: Stop if a controller has not finished # noqa: run-once[task]
      ansible.builtin.assert:
        that: failed_controllers | length == 0
        quiet: true
        fail_msg: >-
          The playbook has not finished on {{ failed_controllers | join(', ') }}, so it leaves the routers alone. To work on them
          anyway, add `--limit routers`.
      run_once: true
    - name: Stop if an earlier router has failed # noqa: run-once[task]
      ansible.builtin.assert:
        that: failed_routers | length == 0
        quiet: true
        fail_msg: "The playbook has failed on {{ failed_routers | join(', ') }}, so it leaves the remaining routers alone."
      run_once: true

    # With a broken file in place, the router would not start after the next reboot.
    - name: Test the shared settings
      when: "not ansible_check_mode and 'router.toml' in host_files"
      block:
        - name: Copy the shared settings under another name
          ansible.builtin.copy: { src: "{{ inventory_dir }}/fleet.toml", dest: /etc/pilothouse/fleet.toml.new, mode: "0644" }
          changed_when: false
        - name: Check the router with the new file
          ansible.builtin.shell: |
            set -e
            new=/etc/pilothouse/fleet.toml.new
            trial=/var/lib/pilothouse/router/trial.toml
            trap 'rm -f $new $trial' EXIT
            cmp -s $new /etc/pilothouse/fleet.toml && exit
            test -s $new || { echo "fleet.toml is empty" >&2; exit 1; }
            sed "s,^include = \"/etc/pilothouse/fleet.toml\",include = \"$new\"," /var/lib/pilothouse/router/router.toml >$trial
            pilothouse router check --config $trial
          changed_when: false
    - name: Copy the shared settings
      ansible.builtin.copy: { src: "{{ inventory_dir }}/fleet.toml", dest: /etc/pilothouse/fleet.toml, mode: "0644", backup: true }
      register: fleet_file
    - name: Run the router with the installed binary and the shared settings
      when: not ansible_check_mode
      block:
        - name: Give a token to a host that has no router
          when: "'router.toml' not in host_files"
          block:
            - name: Create the token
              ansible.builtin.command: pilothouse token create --id {{ inventory_hostname | quote }}
              changed_when: true
              failed_when: false
              delegate_to: localhost
              vars: *without_sudo
              register: token
              no_log: true
            - name: Stop if the cluster has created no token
              ansible.builtin.fail: { msg: "{{ token.stderr | default('pilothouse is not installed on this machine', true) }}" }
              when: token.rc != 0
            - name: Copy the token
              ansible.builtin.copy: { content: "{{ token.stdout }}", dest: /etc/pilothouse/token, owner: pilothouse-router, mode: "0600" }
              no_log: true
            - name: Let the first start use the token
              ansible.builtin.copy: { content: "OPTIONS=--token-file /etc/pilothouse/token\n", dest: /etc/default/pilothouse-router, mode: "0644" }
        - name: Start the router
          ansible.builtin.systemd_service: { name: pilothouse-router, enabled: true, state: started }
        - name: Wait until the router has enrolled
          ansible.builtin.wait_for: { path: /var/lib/pilothouse/router/data/list.current }
          when: "'router.toml' not in host_files"
        - name: Delete the token
          ansible.builtin.file: { path: /etc/pilothouse/token, state: absent }
        - name: Find the router's binary
          ansible.builtin.shell: readlink --verbose "/proc/$(systemctl show --property MainPID --value pilothouse-router)/exe"
          changed_when: false
          register: binary
        - name: Hand the connections over to the new binary
          ansible.builtin.command: pilothouse router upgrade
          when: "'(deleted)' in binary.stdout"
          changed_when: true
        - name: Apply the shared settings
          ansible.builtin.command: pilothouse router reload --output json
          register: reload
          changed_when: reload.rc == 0 and (reload.stdout | from_json).changed | length > 0
        - name: Show the router's warnings
          ansible.builtin.debug: { msg: "{{ reload.stderr_lines }}" }
          when: reload.stderr | length > 0
      rescue:
        # A reload also refuses a valid file that would close a forwarder by mistake.
        - name: Put the former shared settings back
          ansible.builtin.copy: { src: "{{ fleet_file.backup_file }}", dest: /etc/pilothouse/fleet.toml, remote_src: true, mode: "0644" }
          when: fleet_file.backup_file is defined
        - name: Fail on this router
          ansible.builtin.fail: { msg: "The task '{{ ansible_failed_task.name }}' has failed; its error is above." }
    - name: Note that the router has finished
      ansible.builtin.group_by: { key: pilothouse_finished_routers }
      changed_when: false
