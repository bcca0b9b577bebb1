# Prints the mode, owner, number of names and content of each file below /out, and any mount point that a layer kept.
cd /out
find . -mindepth 1 | sort | while read -r path; do
    if [ -L "$path" ]; then
        echo "$path $(stat -c '%u:%g' "$path") -> $(readlink "$path")"
    elif [ -f "$path" ]; then
        echo "$path $(stat -c '%A %u:%g %h' "$path")" $(cat "$path")
    else
        echo "$path $(stat -c '%A %u:%g' "$path")"
    fi
done
for path in /mnt /scratch /src /var/cache /run/secrets/token; do
    [ ! -e $path ] || echo "$path exists"
done
