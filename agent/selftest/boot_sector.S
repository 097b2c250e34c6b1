# The self-test VM: one boot sector in real mode.
#
# At boot it reads 256 KiB from its disk into memory, changes every word and writes the result back. Each boot thus
# leaves different data. It then prints "SELFTEST <count> <memory checksum> <disk checksum>" on COM1 four times a
# second, reading the disk again for each line. images.py computes the same checksums and holds the assembled code.
#
# Build: as --32 -o b.o boot_sector.S && ld -m elf_i386 -Ttext 0x7c00 --oformat binary -o b.bin b.o

        .set    KEPT, 0x1000            # segment of the data that stays in memory
        .set    REREAD, 0x5000          # segment that the disk is read into for each line
        .set    CHUNKS, 8               # of 32 KiB
        .set    FIRST_SECTOR, 8
        .set    READ, 0x4200            # BIOS functions
        .set    WRITE, 0x4300
        .set    BIOS_TICKS, 0x46c       # 18.2 a second

        .code16
        .globl  _start
_start: cli
        ljmp    $0, $1f
1:      xor     %ax, %ax
        mov     %ax, %ds
        mov     %ax, %ss
        mov     $0x7c00, %sp
        cld
        sti
        mov     %dl, drive
        mov     $KEPT, %bx
        mov     $READ, %di
        call    transfer
        mov     $change, %bp
        call    each_word
        mov     $WRITE, %di
        call    transfer

main:   mov     $REREAD, %bx
        mov     $READ, %di
        call    transfer
        mov     $prefix, %si
        call    print
        incl    count
        mov     count, %eax
        call    hex
        mov     $KEPT, %bx
        call    checksum
        mov     $REREAD, %bx
        call    checksum
        mov     $10, %al
        call    putc
        mov     BIOS_TICKS, %cx
1:      hlt
        mov     BIOS_TICKS, %ax
        sub     %cx, %ax
        cmp     $4, %ax
        jb      1b
        jmp     main

# Calls BIOS function DI for the data at segment BX. Prints a message and halts on an error.
transfer:
        pusha
        movw    $FIRST_SECTOR, sector
        mov     %bx, segment
        mov     $CHUNKS, %cx
1:      movw    $64, sectors
        mov     %di, %ax
        mov     $packet, %si
        mov     drive, %dl
        int     $0x13
        jc      2f
        addw    $64, sector
        addw    $0x800, segment
        loop    1b
        popa
        ret
2:      mov     $failed, %si
        call    print
3:      hlt
        jmp     3b

# Calls BP with ES:SI at each 32-bit word of the data at segment BX.
each_word:
        mov     %bx, %dx
        mov     $CHUNKS / 2, %cx
        xor     %si, %si
1:      mov     %dx, %es
2:      call    *%bp
        add     $4, %si
        jnz     2b
        add     $0x1000, %dx
        loop    1b
        ret

change: imul    $1664525, %es:(%si), %eax
        add     $1013904223, %eax
        mov     %eax, %es:(%si)
        ret

mix:    rol     $5, %eax
        xor     %es:(%si), %eax
        imul    $16777619, %eax
        ret

# Prints the checksum of the data at segment BX.
checksum:
        xor     %eax, %eax
        mov     $mix, %bp
        call    each_word
# Prints a space and EAX.
hex:    mov     %eax, %edi
        mov     $32, %al
        call    putc
        mov     $8, %cx
1:      rol     $4, %edi
        mov     %di, %ax
        and     $15, %al
        cmp     $10, %al
        jb      2f
        add     $39, %al                # a to f
2:      add     $48, %al
        call    putc
        loop    1b
        ret

print:  lodsb
        test    %al, %al
        jz      1f
        call    putc
        jmp     print
1:      ret

putc:   push    %ax
        mov     $0x3fd, %dx
1:      in      %dx, %al
        test    $0x20, %al
        jz      1b
        pop     %ax
        mov     $0x3f8, %dx
        out     %al, %dx
        ret

prefix: .asciz  "SELFTEST"
failed: .asciz  "SELFTEST DISK ERROR\n"
drive:  .byte   0
count:  .long   0
packet: .word   16                      # the BIOS's disk address packet
sectors: .word  0
        .word   0
segment: .word  0
sector: .quad   0
        .org    510
        .word   0xaa55
