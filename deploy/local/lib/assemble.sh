#!/usr/bin/env bash
# assemble.sh BINARY DIR: writes an archive and a Debian package of the binary and its supporting files to DIR.
#
# The script calls `dpkg-deb` directly. Tools that package from cargo's manifest need the man pages and completions before
# the build, but the binary generates them.
set -euo pipefail
binary=$(realpath "$1") out=$(realpath "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Debian's tools expect this path.
tree=$work/debian/caucus
mkdir -p "$tree"
put() { install -D --mode="$1" --no-target-directory "$2" "$tree/$3"; }

put 755 "$binary" usr/bin/caucus
put 644 systemd/caucus.toml etc/caucus/caucus.toml
put 644 systemd/logrotate.conf etc/logrotate.d/caucus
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
# dpkg-shlibdeps requires this file, but does not use its contents.
touch "$work/debian/control"
# A compiler outside Debian's packages has its own libgcc_s, which belongs to no package.
libraries=$(cd "$work" && dpkg-shlibdeps -l"/lib/$(dpkg-architecture -qDEB_BUILD_MULTIARCH)" -O debian/caucus/usr/bin/caucus)
architecture=$(dpkg --print-architecture)
sed -e "s|@VERSION@|$version|" -e "s|@ARCHITECTURE@|$architecture|" -e "s|@LIBRARIES@|${libraries#shlibs:Depends=}|" \
    -e "s|@SIZE@|$(du -sk --apparent-size "$tree" | cut -f1)|" debian/control >"$tree/DEBIAN/control"
install --mode=644 debian/conffiles "$tree/DEBIAN"
install --mode=755 debian/postinst debian/prerm debian/postrm "$tree/DEBIAN"
dpkg-deb --root-owner-group --build "$tree" "$out/caucus_${version}_$architecture.deb"
