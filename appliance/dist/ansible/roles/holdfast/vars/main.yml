---
holdfast_play_members: "{{ ansible_play_hosts_all | select('in', holdfast_members) | list }}"
holdfast_format: "{{ 'deb' if ansible_facts.os_family == 'Debian' else 'rpm' }}"
# This release works together with an older one only from this feature level on.
holdfast_level_floor: 35
holdfast_poll_s: 2
holdfast_retries: "{{ holdfast_wait_s | int // holdfast_poll_s + 1 }}"
holdfast_apt_install: [env, LC_ALL=C, DEBIAN_FRONTEND=noninteractive, apt-get, install, --yes, --quiet, --no-remove,
                       --option, "DPkg::Lock::Timeout={{ holdfast_wait_s }}"]
# These problems in `holdfast status` ask for a restart of the member that reports them.
holdfast_restart_codes: [config_needs_restart, file_needs_restart]
# These problems last until every member has restarted, so they must not prevent a restart. A switchover accepts a
# standby whose only fault is that it already uses the new [addresses].
holdfast_expected_codes: "{{ holdfast_restart_codes + ['config_differs', 'standby_addresses_differ'] }}"
# The pattern (?!) matches nothing, whereas an empty pattern would match everything.
holdfast_ignored_sentence: "{{ (holdfast_ignored_problems + ['(?!)']) | join('|') }}"
# This pattern matches a [[shard]] entry in a member's file.
holdfast_shard_entry: '^\s*(\[\[\s*shard\s*\]\]|shard\s*=\s*\[)'
# `-e holdfast_accept=a,b` gives a string instead of a list.
holdfast_accepted: "{{ ([holdfast_accept] | flatten | join(',')).split(',') | map('trim') | select | list }}"
holdfast_consent: "{% for code in holdfast_accepted %}--accept={{ code | quote }} {% endfor %}"
# This pattern matches the users in a member's file. A file without any leaves them to the help desk.
holdfast_user_entry: '^\s*(\[\[\s*user\s*\]\]|user\s*=\s*\[)'
holdfast_kinds: >-
  {{ '' if lookup('ansible.builtin.file', holdfast_cluster_dir ~ '/' ~ holdfast_config_member ~ '/holdfast.toml')
     is search(holdfast_user_entry, multiline=true) else '--except user' }}
