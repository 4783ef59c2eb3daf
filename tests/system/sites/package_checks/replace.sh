# shellcheck shell=bash
# Replaces a member's package with a witness's, and the reverse.
for packages in "holdfast holdfast-witness" "holdfast-witness holdfast"; do
  read -r previous next <<<"$packages"
  dpkg --install /out/new/"$previous"_*.deb
  systemctl enable holdfastd
  dpkg --install /out/new/"$next"_*.deb
  [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$previous")" = config-files ]
  touch /etc/default/holdfast-guardian
  dpkg --purge "$previous"
  [ "$(systemctl is-enabled holdfastd)" = enabled ]
  [ -e /etc/default/holdfast-guardian ]
done
dpkg --purge holdfast
[ ! -e /etc/default/holdfast-guardian ]
told "the purge of a replaced member package leaves its successor enabled"
