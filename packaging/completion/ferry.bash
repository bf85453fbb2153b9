# Completion of ferry and ferryd for bash. `ferry __complete` knows what fits.
_ferry() {
    local line=${COMP_LINE:0:COMP_POINT} words current before value
    COMPREPLY=()
    read -ra words <<<"$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    current=${words[-1]}
    # bash replaces only what follows the last "=" or ":".
    before=${current%"${current##*[=:]}"}
    while IFS=$'\t' read -r value _; do
        if [[ $value == :files ]]; then
            compopt -o filenames
            mapfile -t -O ${#COMPREPLY[@]} COMPREPLY < <(compgen -f -- "${current##*=}")
        else
            [[ $value == *= ]] && compopt -o nospace # the value follows
            COMPREPLY+=("${value#"$before"}")
        fi
    done < <(ferry __complete "${words[@]}" 2>/dev/null)
}
complete -F _ferry ferry ferryd
