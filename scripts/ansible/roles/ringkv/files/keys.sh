#!/bin/sh
# Makes the keys and certificates that a folder lacks, and prints a line for each. It runs on the control machine.
#
#   keys.sh PROGRAM FOLDER new|existing ADDRESS,NAME...
set -eu
umask 077
program=$1 folder=$2 cluster=$3
shift 3
for file in secret cluster.key ca.crt; do
    if [ "$cluster" = existing ] && [ ! -s "$folder/$file" ]; then
        echo "the cluster exists, but $folder/$file does not; set ringkv_keys to the folder that it was deployed with" >&2
        exit 1
    fi
done
mkdir -p "$folder"
[ -e "$folder/.gitignore" ] || echo '*' >"$folder/.gitignore"
for file in "$folder/secret" "$folder/cluster.key"; do
    [ ! -s "$file" ] || continue
    od -An -N32 -tx1 -v /dev/urandom | tr -d ' \n' >"$file.new"
    mv "$file.new" "$file"
    echo "$file"
done
for names; do
    [ -s "$folder/${names%%,*}/tls.crt" ] || "$program" certs --dir "$folder" "$names"
done
