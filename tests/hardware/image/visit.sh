#!/bin/sh
# Stands in for the SSH client: visit.sh root@10.99.0.N COMMAND. The appliance is visited by the real one, as the file
# `ssh` tells; an ordinary member is the folder N beside that, with what a machine of its own would have.
folder=$(dirname "$0")
own=$folder/${1##*.}
[ -d "$own" ] || exec $(cat "$folder/ssh") "$@"
exec unshare --mount sh -c 'mount --bind "$0/tmp" /var/tmp && PATH=$0:$PATH && eval "$1"' "$own" "$2"
