// A disk of two sectors for a BIOS. The first one is an installer: it writes the second one to the next disk, and resets the
// machine. The second one is the installed system. Both report on the serial port, on a line of their own, because the BIOS
// moves the cursor there. A BIOS loads a boot sector to 0x7c00.
	.code16
	.text

	.macro begin
	xor %ax, %ax
	mov %ax, %ds
	mov %ax, %es
	mov %ax, %ss
	mov $0x7c00, %sp
	cld
	.endm

	// Prints a string that is in the same sector.
	.macro say message
	mov $(0x7c00 + (\message - installer) % 512), %si
1:	lodsb
	mov $0x3f8, %dx
	out %al, %dx
	test %al, %al
	jnz 1b
	.endm

	// Reads (2) or writes (3) one sector at 0x8000 (INT 13h).
	.macro transfer operation, sector, disk
	mov $(\operation << 8 | 1), %ax
	mov $0x8000, %bx
	mov $\sector, %cx
	mov $\disk, %dx
	int $0x13
	jc stop
	.endm

installer:
	begin
	say installing
	transfer 2, 2, 0x80
	transfer 3, 1, 0x81
	mov $0xcf9, %dx
	mov $6, %al
	out %al, %dx
stop:	hlt
	jmp stop
installing:
	.asciz "\r\nferry-installer: starting\r\n"
	.org 510
	.word 0xaa55

	begin
	say started
end:	hlt
	jmp end
started:
	.asciz "\r\nferry-installed: starting\r\n"
	.org 1022
	.word 0xaa55
