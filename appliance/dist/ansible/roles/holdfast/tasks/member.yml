---
# Installs and starts a member that is not running. A running member is left to cluster.yml.
- name: Find the member's package
  ansible.builtin.import_tasks: package.yml
  vars:
    holdfast_package: "{{ holdfast_member_package }}"

# The name ends with "(deleted)" if an upgrade was interrupted between the installation and the restart.
- name: Find the program that the daemon runs
  ansible.builtin.shell: readlink "/proc/$(systemctl show --property=MainPID --value holdfastd)/exe" || true
  register: holdfast_program
  changed_when: false
  check_mode: false

- name: Install a member that is not running
  when: holdfast_program.stdout == ''
  block:
    - name: Install the package
      ansible.builtin.command:
        argv: "{{ holdfast_install }}"
      when: holdfast_outdated

    - name: Copy the member's files
      ansible.builtin.copy:
        src: "{{ holdfast_cluster_dir }}/{{ inventory_hostname }}/"
        dest: /etc/holdfast/
        mode: "0600"
      diff: false

    - name: Check the member's files
      ansible.builtin.command: holdfast config check /etc/holdfast/holdfast.toml
      changed_when: false

    - name: Keep a file that lists only its own member from founding a second cluster
      ansible.builtin.command: holdfast host record-growth
      changed_when: false
      when: holdfast_members | length > 1

    # The witness's package has no drop-in.
    - name: Allow a shared interface, if the member has one
      ansible.builtin.command:
        cmd: holdfast host allow-sharing --json
        removes: /usr/share/holdfast/shared-interface.conf
      register: holdfast_sharing
      changed_when: "'true' in holdfast_sharing.stdout"

# The first member does not finish starting until a second member runs.
- name: Start the daemon
  ansible.builtin.systemd:
    name: holdfastd
    enabled: true
    state: started
    no_block: true
  when: not (ansible_check_mode and holdfast_outdated)

- name: Record the member's state
  ansible.builtin.set_fact:
    holdfast_was_running: "{{ holdfast_program.stdout != '' }}"
    holdfast_needs_upgrade: >-
      {{ holdfast_program.stdout != '' and (holdfast_outdated or holdfast_program.stdout.endswith('(deleted)')) }}
