<!-- The small Linux guest as a machine. scripts/linux-guest puts this file beside those that it names. -->
<domain type="kvm">
  <name>small</name>
  <memory unit="MiB">128</memory>
  <vcpu>1</vcpu>
  <os>
    <type arch="x86_64">hvm</type>
    <kernel>vmlinuz</kernel>
    <initrd>initramfs.cpio.gz</initrd>
    <!-- The kernel's self-tests and mitigations take long in emulation. -->
    <cmdline>console=ttyS0 quiet nokaslr mitigations=off cryptomgr.notests ferry.mode=image ferry.ip=dhcp</cmdline>
  </os>
  <devices>
    <disk type="file" device="disk">
      <driver type="raw"/>
      <source file="small.img"/>
      <target dev="vda" bus="virtio"/>
    </disk>
  </devices>
</domain>
