# shellcheck shell=bash
# Upgrades and removes the packages of a running member.
before=$(pid_of holdfastd)
systemctl stop holdfast-guardian
dpkg --install /out/new/holdfast{,-target}_*.deb
[ "$(systemctl is-active holdfast-guardian)" = active ]
[ "$before" = "$(pid_of holdfastd)" ]
[ "$before" != 0 ]
told "an upgrade leaves the tunnels alone, and starts the guardian"
systemctl restart holdfastd
[ "$(systemctl is-active holdfastd)" = active ]

dpkg --remove holdfast holdfast-target
[ "$(systemctl is-active holdfastd || true)" = inactive ]
[ -s /etc/holdfast/holdfast.toml ]
dpkg --purge holdfast holdfast-target
[ -s /etc/holdfast/holdfast.toml ]
[ -d /var/lib/holdfast ]
told "removed; configuration and log are left"
