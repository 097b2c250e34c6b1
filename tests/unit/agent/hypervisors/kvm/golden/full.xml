<domain xmlns:qemu="http://libvirt.org/schemas/domain/qemu/1.0" type="kvm">
  <name>kvorum-100</name>
  <uuid>0f6f9bd4-9c8b-4b6f-9d0c-2f0f1e2d3c4b</uuid>
  <title>web-1</title>
  <memory unit="MiB">2048</memory>
  <vcpu>4</vcpu>
  <sysinfo type="smbios">
    <system>
      <entry name="manufacturer">Kvor</entry>
    </system>
  </sysinfo>
  <os>
    <type arch="x86_64" machine="pc-i440fx-7.2">hvm</type>
    <bootmenu enable="yes"/>
    <bios rebootTimeout="1000"/>
    <smbios mode="sysinfo"/>
  </os>
  <features>
    <acpi/>
    <apic eoi="on"/>
    <pvspinlock state="on"/>
    <hyperv>
      <vapic state="on"/>
      <spinlocks state="on" retries="8191"/>
      <vpindex state="on"/>
      <runtime state="on"/>
      <reset state="on"/>
      <relaxed state="on"/>
      <synic state="on"/>
      <stimer state="on"/>
      <ipi state="on"/>
    </hyperv>
  </features>
  <cpu mode="custom" match="exact" check="none">
    <model fallback="allow">qemu64</model>
    <topology sockets="2" dies="1" cores="2" threads="1"/>
    <feature policy="require" name="cx16"/>
    <feature policy="require" name="lahf_lm"/>
    <feature policy="require" name="pni"/>
    <feature policy="require" name="popcnt"/>
    <feature policy="require" name="sse4.1"/>
    <feature policy="require" name="sse4.2"/>
    <feature policy="require" name="ssse3"/>
    <feature policy="disable" name="aes"/>
    <feature policy="require" name="pcid"/>
  </cpu>
  <clock offset="localtime">
    <timer name="rtc" tickpolicy="catchup"/>
    <timer name="pit" tickpolicy="discard"/>
    <timer name="hypervclock" present="yes"/>
    <timer name="hpet" present="no"/>
  </clock>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <emulator>/usr/bin/qemu-system-x86_64</emulator>
    <controller type="pci" index="0" model="pci-root"/>
    <controller type="pci" index="1" model="pci-bridge">
      <address type="pci" bus="0x0" slot="0x1e" function="0x0"/>
    </controller>
    <controller type="pci" index="2" model="pci-bridge">
      <address type="pci" bus="0x0" slot="0x1f" function="0x0"/>
    </controller>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw" cache="none"/>
      <source file="/images/iso/debian.iso"/>
      <target dev="hdc" bus="ide"/>
      <readonly/>
      <address type="drive" controller="0" bus="1" target="0" unit="0"/>
      <boot order="2"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap" detect_zeroes="unmap" io="io_uring"/>
      <source file="/images/100/vm-100-disk-1.qcow2"/>
      <target dev="sdag" bus="sata" rotation_rate="1"/>
      <iotune>
        <total_iops_sec>500</total_iops_sec>
        <read_bytes_sec>10485760</read_bytes_sec>
      </iotune>
      <address type="drive" controller="0" bus="0" target="0" unit="1"/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw" cache="none"/>
      <target dev="sda" bus="scsi"/>
      <readonly/>
      <serial>drive-scsi0</serial>
      <address type="drive" controller="0" bus="0" target="0" unit="0"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="none" detect_zeroes="on" io="io_uring"/>
      <source file="/images/100/vm-100-disk-2.qcow2"/>
      <target dev="sdn" bus="scsi"/>
      <serial>abc</serial>
      <address type="drive" controller="1" bus="0" target="0" unit="6"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" cache="none" detect_zeroes="on" io="io_uring"/>
      <source file="/images/100/vm-100-disk-0.raw"/>
      <target dev="vda" bus="virtio"/>
      <readonly/>
      <boot order="1"/>
      <address type="pci" bus="0x0" slot="0xa" function="0x0"/>
    </disk>
    <controller type="sata" index="0">
      <address type="pci" bus="0x0" slot="0x7" function="0x0"/>
    </controller>
    <controller type="scsi" index="0" model="lsilogic">
      <address type="pci" bus="0x0" slot="0x5" function="0x0"/>
    </controller>
    <controller type="scsi" index="1" model="lsilogic">
      <address type="pci" bus="0x0" slot="0x6" function="0x0"/>
    </controller>
    <interface type="bridge">
      <mac address="bc:24:11:aa:bb:cc"/>
      <source bridge="vmbr0"/>
      <target dev="tap100i0"/>
      <model type="virtio"/>
      <driver rx_queue_size="1024"/>
      <bandwidth>
        <inbound average="10240"/>
        <outbound average="10240"/>
      </bandwidth>
      <boot order="3"/>
      <address type="pci" bus="0x0" slot="0x12" function="0x0"/>
    </interface>
    <interface type="bridge">
      <mac address="bc:24:11:aa:bb:cd"/>
      <source bridge="vmbr1"/>
      <target dev="tap100i1"/>
      <model type="e1000"/>
      <link state="down"/>
      <rom enabled="no"/>
      <address type="pci" bus="0x0" slot="0x13" function="0x0"/>
    </interface>
    <controller type="usb" model="piix3-uhci"/>
    <controller type="usb" index="1" model="qemu-xhci" ports="15">
      <address type="pci" bus="0x1" slot="0x1b" function="0x0"/>
    </controller>
    <input type="tablet" bus="usb"/>
    <serial type="unix">
      <source mode="bind" path="/run/kvorum/serial/100.serial0"/>
      <log file="/var/log/kvorum/console/100.log" append="on"/>
      <target port="0"/>
    </serial>
    <serial type="dev">
      <source path="/dev/ttyS5"/>
      <target port="1"/>
    </serial>
    <channel type="unix">
      <target type="virtio" name="org.qemu.guest_agent.0"/>
    </channel>
    <graphics type="vnc" keymap="de">
      <listen type="socket" socket="/run/kvorum/vnc/100.sock"/>
    </graphics>
    <video>
      <model type="vga"/>
    </video>
    <controller type="virtio-serial" index="0">
      <address type="pci" bus="0x0" slot="0x8" function="0x0"/>
    </controller>
    <memballoon model="virtio" freePageReporting="on">
      <address type="pci" bus="0x0" slot="0x3" function="0x0"/>
      <stats period="5"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
      <rate bytes="1024" period="1000"/>
      <address type="pci" bus="0x1" slot="0x1d" function="0x0"/>
    </rng>
  </devices>
  <qemu:commandline>
    <qemu:arg value="-kernel"/>
    <qemu:arg value="/srv/k"/>
    <qemu:arg value="-append"/>
    <qemu:arg value="console=ttyS0 quiet"/>
  </qemu:commandline>
</domain>
<!-- scsi13: iothread is ignored; it needs a virtio disk or 'scsihw: virtio-scsi-single' -->
<!-- net1: mtu is ignored; it needs a virtio NIC on a bridge -->
