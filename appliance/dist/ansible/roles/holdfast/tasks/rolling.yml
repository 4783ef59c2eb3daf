---
# Upgrades or restarts the members that need it, one at a time and the owner last.
- name: Read the status of the members
  ansible.builtin.command: holdfast --json status
  delegate_to: "{{ item }}"
  loop: "{{ holdfast_play_members }}"
  when: hostvars[item].holdfast_was_running or not ansible_check_mode
  register: holdfast_statuses
  failed_when: holdfast_statuses.rc not in [0, 3]
  changed_when: false
  check_mode: false

- name: Take the members in turn
  ansible.builtin.include_tasks: restart.yml
  vars:
    holdfast_answers: "{{ holdfast_statuses.results | reject('skipped') | list }}"
    holdfast_status: >-
      {{ dict(holdfast_answers | map(attribute='item') | zip(holdfast_answers | map(attribute='stdout') | map('from_json'))) }}
    holdfast_owner: "{{ holdfast_status | dict2items | selectattr('value.role', 'eq', 'owner') | map(attribute='key') | list }}"
  loop: "{{ holdfast_status | reject('in', holdfast_owner) | list + holdfast_owner }}"
  loop_control:
    loop_var: holdfast_member
  when: >-
    (hostvars[holdfast_member].holdfast_needs_upgrade if holdfast_upgrading
    else holdfast_status[holdfast_member].problems | selectattr('code', 'in', holdfast_restart_codes) | list != [])
