---
# Forms a cluster, enrolls its routers, and upgrades both. docker/packages/README.md explains how to use it:
#   ansible-playbook -i inventory.ini site.yml -e pilothouse_package="$PWD/pilothouse_0.13.0-1_amd64.deb"

- name: Install the package, which starts and restarts nothing
  hosts: controllers:routers
  become: true
  gather_facts: false
  tasks:
    - name: Stop if our own settings are those of another cluster # noqa: run-once[task]
      ansible.builtin.assert:
        that: groups.controllers | intersect(endpoints | map('urlsplit', 'hostname')) | length > 0
        quiet: true
        fail_msg: "{{ client_settings }} names no controller of this inventory. Give each cluster an XDG_CONFIG_HOME of its own."
      when: client_settings is file
      run_once: true
      vars:
        client_settings: &client_settings "{{ lookup('env', 'XDG_CONFIG_HOME') or '~/.config' | expanduser }}/pilothouse/client.toml"
        endpoints: "{{ lookup('file', client_settings) | regex_findall('https://[^\"]+') }}"
    - name: Copy the package
      ansible.builtin.copy: { src: "{{ pilothouse_package }}", dest: /var/cache/pilothouse.deb, mode: "0644" }
    - name: Install the package
      ansible.builtin.apt: { deb: /var/cache/pilothouse.deb, allow_downgrade: "{{ pilothouse_downgrade | default(false) }}" }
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

- name: Start the controllers
  hosts: controllers
  any_errors_fatal: true
  become: true
  gather_facts: false
  vars:
    invitations: "{{ '~/pilothouse-invitations' | expanduser }}"
    invitation: "{{ invitations }}/{{ inventory_hostname }}.invitation"
    client_settings: *client_settings
    # A host that did not answer, or that --limit leaves out, does not count as blank.
    blank_hosts: "{{ groups.controllers | map('extract', hostvars) | selectattr('host_files', 'defined') | rejectattr('host_files') }}"
  tasks:
    - name: Create the CA and the invitations, if there is no cluster yet # noqa: run-once[task]
      when: blank_hosts | length == groups.controllers | length
      run_once: true
      delegate_to: localhost
      become: false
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
        - name: Stop if the host has no unused invitation
          ansible.builtin.assert:
            that: invitation is file or 'invitation' in host_files
            quiet: true
            fail_msg: >-
              {{ inventory_hostname }} has no controller and no invitation. If it has lost its data for good, run
              `pilothouse cluster remove {{ inventory_hostname }}`. Then, or if it is a new host, run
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
      become: false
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
      run_once: true
      delegate_to: localhost
      become: false
    - name: Ask the controller for its leader
      ansible.builtin.command: pilothouse status --output json
      changed_when: false
      register: status
    - name: Tell the leader from the followers
      ansible.builtin.group_by:
        key: "{{ 'leader' if (status.stdout | from_json).id == (status.stdout | from_json).leader else 'followers' }}"
      changed_when: false

- name: Upgrade one controller at a time, the leader last
  hosts: followers:leader
  serial: 1
  any_errors_fatal: true
  gather_facts: false
  tasks:
    # The kernel marks the binary of a process as deleted once a package has replaced it. So a run can be repeated.
    - name: Find the controller's binary
      ansible.builtin.shell: readlink --verbose "/proc/$(systemctl show --property MainPID --value pilothouse-controller)/exe"
      become: true
      changed_when: false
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
          become: false

- name: Enroll, upgrade and configure the routers, beginning with one
  hosts: routers
  serial: [1, 10%, 100%]
  any_errors_fatal: true
  become: true
  gather_facts: false
  tasks:
    - name: Copy the shared settings
      ansible.builtin.copy: { src: "{{ inventory_dir }}/fleet.toml", dest: /etc/pilothouse/fleet.toml, mode: "0644", backup: true }
      register: fleet_file

    - name: Give a token to a host that has no router
      when: "'router.toml' not in host_files"
      block:
        - name: Create the token
          ansible.builtin.command: pilothouse token create --id {{ inventory_hostname | quote }}
          changed_when: true
          failed_when: false
          delegate_to: localhost
          become: false
          register: token
          no_log: true
        - name: Stop if the cluster has created no token
          ansible.builtin.fail: { msg: "{{ token.stderr | default('pilothouse is not installed on this machine') }}" }
          when: token.rc != 0
        - name: Copy the token
          ansible.builtin.copy: { content: "{{ token.stdout }}", dest: /etc/pilothouse/token, owner: pilothouse-router, mode: "0600" }
          no_log: true
        - name: Let the first start use the token
          ansible.builtin.copy: { content: "OPTIONS=--token-file /etc/pilothouse/token\n", dest: /etc/default/pilothouse-router, mode: "0644" }

    - name: Run the router with the installed binary and the shared settings
      block:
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
        # With a broken file, the router would not start after the next reboot.
        - name: Put the former shared settings back
          ansible.builtin.copy: { src: "{{ fleet_file.backup_file }}", dest: /etc/pilothouse/fleet.toml, remote_src: true, mode: "0644" }
          when: fleet_file.backup_file is defined
        - name: Stop before the next router
          ansible.builtin.fail: { msg: "The task '{{ ansible_failed_task.name }}' has failed; its error is above." }
