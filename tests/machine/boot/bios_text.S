// A boot sector that writes to the text memory of a VGA card, and scrolls by its registers. The first cell of the screen
// is a yellow "_" on red. The second one has the cursor, white on green. After a key, it prints through the BIOS again.
	.code16
	.text
	xor %ax, %ax
	mov %ax, %ss
	mov $0x7c00, %sp
	sti
	mov $0x0e3e, %ax // ">", also on the serial port
	int $0x10
	mov $0xb800, %ax
	mov %ax, %ds
	movl $0x2f204e5f, 2 * 0x1234
	mov $0x3d4, %dx
	mov $0x120c, %ax // the screen starts at cell 0x1234
	out %ax, %dx
	mov $0x340d, %ax
	out %ax, %dx
	mov $0x120e, %ax // the cursor is at 0x1235
	out %ax, %dx
	mov $0x0f, %al // byte by byte
	out %al, %dx
	inc %dx
	mov $0x35, %al
	out %al, %dx
again:	xor %ah, %ah // waits for a key
	int $0x16
	mov $0x0e, %ah
	int $0x10
	jmp again
	.org 510
	.word 0xaa55
