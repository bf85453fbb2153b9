ENTRY(start)
SECTIONS
{
    . = 0x400000;
    image_start = .;
    .text : { *(.header) *(.text*) *(.rodata*) }
    .data : { *(.data*) }
    data_end = .;
    .bss : { *(.bss*) *(COMMON) }
    bss_end = .;
    /DISCARD/ : { *(.note*) *(.comment) *(.eh_frame*) }
}
