# Turns a recorded host into the C of recording.h. Users send such files, so each line is checked.
function numbers(count,    i) {
    for (i = 2; i <= NF; i++)
        if ($i !~ /^(0x[0-9a-f]+|[0-9]+)$/) return 0
    return NF == count + 1
}
function add(list, fields) { rows[list] = rows[list] "    {" fields "},\n"; counts[list]++ }
function define(type, list) { printf "static const struct %s %s[] = {\n%s    {0}};\n", type, list, rows[list] }

{ sub(/\r$/, "") }
/^#/ || !NF { next }
/^ring0 (native|emulated)$/ { emulated = $2 == "emulated"; next }
$1 == "tsc-khz" && numbers(1) { khz = $2; next }
$1 == "cap" && numbers(2) { add("capabilities", $2 ", " $3); next }
$1 == "cpuid" && numbers(7) { add("cpuid", $2 ", " $3 ", " $4 ", " $5 ", " $6 ", " $7 ", " $8 ", {0}"); next }
$1 == "msr" && numbers(1) { add("msrs", $2 ", false"); next }
$1 == "refused-msr" && numbers(1) { add("msrs", $2 ", true"); next }
$1 == "feature-msr" && numbers(2) { add("feature_msrs", ".index = " $2 ", .data = " $3); next }
{ printf "%s:%d: this is no line of a recorded host\n", FILENAME, NR >"/dev/stderr"; failed = 1; exit }

END {
    if (!failed && !(khz + 0 && counts["cpuid"] && counts["msrs"])) {
        printf "%s: the recording is incomplete: it needs tsc-khz, cpuid and msr\n", FILENAME >"/dev/stderr"
        failed = 1
    }
    if (failed) exit 1
    print "#include \"tests/lib/kvm/recording.h\""
    define("recorded_capability", "capabilities")
    define("kvm_cpuid_entry2", "cpuid")
    define("recorded_msr", "msrs")
    define("kvm_msr_entry", "feature_msrs")
    printf "const struct recording recording = {%d, %s, capabilities, cpuid, msrs, feature_msrs, %d, %d, %d, %d};\n",
        emulated, khz, counts["capabilities"], counts["cpuid"], counts["msrs"], counts["feature_msrs"]
}
