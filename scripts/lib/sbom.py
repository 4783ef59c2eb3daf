"""Prints a CycloneDX software bill of materials.

Usage: sbom.py VERSION STATIC [ROOT]

The bill lists the Rust crates in the programs, and the static libraries that the directory STATIC beside the programs
describes. With ROOT, it describes the appliance in that directory, and also lists its Debian packages. Run it in the root
of the repository.
"""

import json
import subprocess
import sys
import tomllib
import uuid
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import quote

Component = dict[str, object]


def output(*command: str) -> list[str]:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()


class Bill:
    """The components of one product and their dependencies, both by package URL."""

    def __init__(self, product: str) -> None:
        self.product = product
        self.components: dict[str, Component] = {}
        self.dependencies: dict[str, set[str]] = {}

    def add(self, parent: str, purl: str, name: str, version: str) -> Component:
        self.dependencies.setdefault(parent, set()).add(purl)
        component: Component = {"type": "library", "bom-ref": purl, "purl": purl, "name": name, "version": version}
        return self.components.setdefault(purl, component)

    def add_crates(self) -> None:
        locked = tomllib.loads(Path("Cargo.lock").read_text(encoding="utf-8"))["package"]
        checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked}
        parents = [self.product]
        # Unlike Cargo.lock, this tree leaves out the crates of tests, build scripts and other platforms.
        tree = ["tree", "--locked", "--color=never", "--edges=normal", "--prefix=depth"]
        tree += [f"--target={it}-unknown-linux-gnu" for it in ("x86_64", "aarch64")]
        for line in filter(None, output("cargo", *tree, "--package=holdfast", "--package=holdfast-web", "--format=|{l}|{p}")):
            depth, licence, package = line.split("|", 2)
            name, version = package.split()[:2]
            version = version.removeprefix("v")
            checksum = checksums[name, version]
            # A crate of this workspace must not be mistaken for one of the same name on crates.io.
            purl = f"pkg:{'cargo' if checksum else 'generic'}/{name}@{quote(version)}"
            component = self.add(parents[int(depth)], purl, name, version)
            parents[int(depth) + 1 :] = [purl]
            if licence:
                # Older crates separate alternatives with a slash, which SPDX does not allow.
                component["licenses"] = [{"expression": " OR ".join(map(str.strip, licence.split("/")))}]
            if checksum:
                component["hashes"] = [{"alg": "SHA-256", "content": checksum}]

    def add_static_libraries(self, static: Path) -> None:
        for line in (static / "sources").read_text(encoding="utf-8").splitlines():
            name, version, debian = line.split()
            purl = f"pkg:deb/debian/{name}@{quote(version)}?arch=source&distro=debian-{debian}"
            component = self.add(self.product, purl, name, version)
            if name == "dpdk":
                drivers = (static / "drivers").read_text(encoding="utf-8").split()
                component["properties"] = [{"name": "holdfast:driver", "value": it} for it in drivers]

    def add_debian_packages(self, root: Path) -> None:
        debian = (root / "etc/debian_version").read_text(encoding="utf-8").strip()
        # Trivy scans Debian packages only if the bill names the operating system.
        self.components["debian"] = {"type": "operating-system", "bom-ref": "debian", "name": "debian", "version": debian}
        self.dependencies.setdefault(self.product, set()).add("debian")
        fields = "${Package} ${Version} ${Architecture} ${source:Package}\n"
        for line in output("dpkg-query", f"--admindir={root}/var/lib/dpkg", "--show", f"--showformat={fields}"):
            name, version, architecture, source = line.split()
            if name != "holdfast":
                # Debian's security tracker is organised by source package.
                qualifiers = f"arch={architecture}&distro=debian-{debian}&upstream={quote(source)}"
                purl = f"pkg:deb/debian/{quote(name)}@{quote(version)}?{qualifiers}"
                self.add("debian", purl, name, version)["properties"] = [{"name": "aquasecurity:trivy:SrcName", "value": source}]


def main(version: str, static: str, root: str = "") -> None:
    name, kind = ("holdfast-appliance", "firmware") if root else ("holdfast", "application")
    bill = Bill(name)
    bill.add_crates()
    bill.add_static_libraries(Path(static))
    if root:
        bill.add_debian_packages(Path(root))
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": uuid.uuid4().urn,
        "version": 1,
        "metadata": {
            "timestamp": datetime.now(UTC).isoformat(timespec="seconds"),
            "component": {"type": kind, "bom-ref": name, "name": name, "version": version},
        },
        "components": [bill.components[purl] for purl in sorted(bill.components)],
        "dependencies": [{"ref": ref, "dependsOn": sorted(needs)} for ref, needs in sorted(bill.dependencies.items())],
    }
    print(json.dumps(document, indent=2))


if __name__ == "__main__":
    main(*sys.argv[1:])
