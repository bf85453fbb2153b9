// A boot sector for a BIOS that shows each key on the screen. The BIOS repeats that on the serial port. The background
// becomes blue first.
	.code16
	.text
	xor %ax, %ax
	mov %ax, %ss
	mov $0x7c00, %sp
	sti
	mov $0x0600, %ax // clears the window from 0,0 to 24,79
	mov $0x1f00, %bx
	xor %cx, %cx
	mov $0x184f, %dx
	int $0x10
	mov $'>', %al
show:	mov $0x0e, %ah
	mov $0x001f, %bx
	int $0x10
	xor %ah, %ah // waits for a key
	int $0x16
	jmp show
	.org 510
	.word 0xaa55
