---
# Every member is asked, even with --limit, because some problems are known only to one member or to the owner.
- name: Wait until the cluster is healthy
  ansible.builtin.command: holdfast --json status
  delegate_to: "{{ item }}"
  loop: "{{ holdfast_members }}"
  register: holdfast_health
  failed_when: >-
    holdfast_health.rc not in [0, 3]
    or (holdfast_health.stdout | from_json).problems
    | rejectattr('code', 'in', holdfast_expected_codes + holdfast_ignored_codes)
    | rejectattr('what', 'search', holdfast_ignored_sentence) | list != []
    or (holdfast_health.stdout | from_json).cluster.change | default('') != ''
    or (holdfast_health.stdout | from_json).cluster.members | length < 3
  until: holdfast_health is not failed
  retries: "{{ holdfast_retries }}"
  delay: "{{ holdfast_poll_s }}"
  changed_when: false
