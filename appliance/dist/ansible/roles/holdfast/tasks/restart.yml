---
# The level of a member that does not answer is 0. The cluster's level vouches for that member.
- name: Check that the cluster can work together with the new release
  ansible.builtin.assert:
    that: holdfast_levels | min >= holdfast_level_floor
    fail_msg: >-
      The cluster or a member is at feature level {{ holdfast_levels | min }}, but a rolling upgrade needs level
      {{ holdfast_level_floor }}. Upgrade to release 0.3.0 with that release's role and finalize that upgrade first,
      or stop all members and run the playbook again.
    quiet: true
  vars:
    holdfast_clusters: "{{ holdfast_status.values() | map(attribute='cluster') | list }}"
    holdfast_levels: >-
      {{ holdfast_clusters | map(attribute='level', default=0) | list
         + holdfast_clusters | map(attribute='members') | flatten | map(attribute='level', default=0) | select | list }}
  when: holdfast_upgrading

- name: Check that the other members are a majority
  ansible.builtin.assert:
    that: holdfast_members | length >= 3
    fail_msg: A restart stops a cluster of fewer than three members. Upgrade or restart {{ holdfast_member }} by hand.
    quiet: true

- name: Announce the restart
  ansible.builtin.debug:
    msg: "{{ holdfast_member }} is the next member to be {{ 'upgraded' if holdfast_upgrading else 'restarted' }}."
  changed_when: ansible_check_mode

- name: Restart one member
  delegate_to: "{{ holdfast_member }}"
  when: not ansible_check_mode
  block:
    - name: Upgrade the package
      when: holdfast_upgrading
      block:
        - name: Check the cluster before the installation
          ansible.builtin.import_tasks: healthy.yml

        - name: Install the new package
          ansible.builtin.command:
            argv: "{{ hostvars[holdfast_member].holdfast_install }}"

        - name: Check that the new release accepts the member's file
          ansible.builtin.command: holdfast config check /etc/holdfast/holdfast.toml
          changed_when: false

    - name: Check the cluster before the restart
      ansible.builtin.import_tasks: healthy.yml

    # The owner may have changed since the order was chosen. Any other member answers with exit code 4.
    - name: Switch over if the member is the owner
      ansible.builtin.command: holdfast switchover
      register: holdfast_switchover
      failed_when: holdfast_switchover.rc not in [0, 4]
      changed_when: holdfast_switchover.rc == 0

    - name: Check the cluster after the switchover
      ansible.builtin.import_tasks: healthy.yml
      when: holdfast_switchover is changed

    # Restarting holdfast-host reserves the hugepages and binds the NICs that the new settings need.
    # The witness package has no such unit.
    # `try-restart` is not used, because it fails for a masked unit before systemd 254.
    - name: Restart the daemon and its running services
      ansible.builtin.shell: |
        set -e
        units=holdfastd
        if systemctl cat holdfast-host >/dev/null 2>&1; then units="holdfast-host $units"; fi
        timeout --verbose {{ holdfast_wait_s | int }} systemctl restart $units
        for unit in holdfast-exporter holdfast-guardian holdfast-hooks; do
          if systemctl --quiet is-active $unit; then systemctl restart $unit; fi
        done

    - name: Check the cluster after the restart
      ansible.builtin.import_tasks: healthy.yml
