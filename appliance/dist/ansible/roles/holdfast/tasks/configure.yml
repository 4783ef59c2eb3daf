---
# Updates the files of a running member. They are tried in a temporary directory first, because the daemon would apply
# a refused change at its next start if that change were in /etc/holdfast.
- name: Configure one member
  delegate_to: "{{ holdfast_member }}"
  block:
    - name: Try the member's files
      check_mode: false
      diff: false
      block:
        - name: Create a private directory in memory
          ansible.builtin.tempfile:
            state: directory
            path: /run
            prefix: holdfast-ansible.
          register: holdfast_staging
          changed_when: false

        - name: Copy the files to the private directory
          ansible.builtin.copy:
            src: "{{ holdfast_cluster_dir }}/{{ holdfast_member }}/"
            dest: "{{ holdfast_staging.path }}/"
            mode: "0600"
          changed_when: false

        - name: Check the files
          ansible.builtin.command: holdfast config check {{ holdfast_staging.path }}/holdfast.toml
          changed_when: false

    - name: Update the cluster-wide configuration
      ansible.builtin.import_tasks: apply.yml
      when: holdfast_member == holdfast_config_member

    - name: Update the member's files
      ansible.builtin.copy:
        src: "{{ holdfast_cluster_dir }}/{{ holdfast_member }}/"
        dest: /etc/holdfast/
        mode: "0600"
      diff: false
      register: holdfast_files

    # The marker outlives a failed reload, so that the next run tries again although the files are up to date.
    # It is not in /run/holdfast, where the daemon's user could replace it with a link.
    - name: Mark the files for a reload
      ansible.builtin.file:
        path: /run/holdfast-ansible-reload
        state: touch
        mode: "0600"
      when: holdfast_files is changed

    - name: Reload the local options and the certificates
      ansible.builtin.shell:
        cmd: holdfast config reload {{ holdfast_consent }} && rm /run/holdfast-ansible-reload
        removes: /run/holdfast-ansible-reload
      register: holdfast_reload

    - name: Show the reload's hazards and warnings
      ansible.builtin.debug:
        var: holdfast_reload.stderr_lines
      when: holdfast_reload.stderr | default('') != ''
  always:
    - name: Remove the private directory
      ansible.builtin.file:
        path: "{{ holdfast_staging.path }}"
        state: absent
      when: holdfast_staging.path is defined
      changed_when: false
      check_mode: false
      diff: false
