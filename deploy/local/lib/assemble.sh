#!/usr/bin/env bash
# assemble.sh BINARY DIR: puts the binary and all that goes with it into DIR, as an archive and as a package of Debian.
#
# `dpkg-deb` is on every Debian, and there is little to say to it. What builds packages from cargo's manifest would want the
# man pages and the completions, which the binary writes, before it builds the binary.
set -euo pipefail
binary=$(realpath "$1") out=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Where Debian's tools look for it.
tree=$work/debian/caucus
mkdir -p "$tree"
put() { install -D --mode="$1" --no-target-directory "$2" "$tree/$3"; }

put 755 "$binary" usr/bin/caucus
put 644 systemd/caucus.toml etc/caucus/caucus.toml
put 644 systemd/caucus.service usr/lib/systemd/system/caucus.service
put 644 systemd/sysusers.conf usr/lib/sysusers.d/caucus.conf
put 644 ../LICENSE usr/share/doc/caucus/copyright
while read -r file; do
    put 644 "$file" "usr/share/caucus/$file"
done < <(find prometheus grafana -type f ! -name tests.yml)

while read -r shell file; do
    "$binary" completions "$shell" >"$work/completions"
    put 644 "$work/completions" "usr/share/$file"
done <<FILES
bash bash-completion/completions/caucus
zsh zsh/vendor-completions/_caucus
fish fish/vendor_completions.d/caucus.fish
FILES
"$binary" man "$tree/usr/share/man/man1"
gzip -9n "$tree"/usr/share/man/man1/*

version=$("$binary" --version)
version=${version#caucus }
name=caucus-$version-$(uname -m)
tar --create --gzip --file "$out/$name.tar.gz" --owner=0 --group=0 --sort=name --transform "s|^\.|$name|" -C "$tree" .

mkdir "$tree/DEBIAN"
# It has to be there; nothing in it is read.
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O debian/caucus/usr/bin/caucus)
architecture=$(dpkg --print-architecture)
sed -e "s|@VERSION@|$version|" -e "s|@ARCHITECTURE@|$architecture|" -e "s|@LIBRARIES@|${libraries#shlibs:Depends=}|" \
    -e "s|@SIZE@|$(du -sk --apparent-size "$tree" | cut -f1)|" debian/control >"$tree/DEBIAN/control"
install --mode=644 debian/conffiles "$tree/DEBIAN"
install --mode=755 debian/postinst debian/prerm debian/postrm "$tree/DEBIAN"
dpkg-deb --root-owner-group --build "$tree" "$out/caucus_${version}_$architecture.deb"
