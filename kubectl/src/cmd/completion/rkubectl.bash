# bash completion for rkubectl. `rkubectl __complete WORD…` prints the candidates.

_rkubectl() {
    local rest=${COMP_LINE:0:COMP_POINT} words=() found=() word directive
    local plain='^[[:alnum:]_./:=,@+-]*$' variable='^(-[^=]*=)?\$\{?([[:alpha:]_][[:alnum:]_]*)\}?(.*)'
    local next='^[[:space:]]*(([^[:space:]\"'\'']|\\.|"[^"]*"?|'\''[^'\'']*'\''?)*)(.*)'

    # Split the line here: COMP_WORDS is also split at = and :, and eval would execute commands in the line.
    while [[ $rest =~ $next && ${BASH_REMATCH[3]} != "$rest" ]]; do
        word=${BASH_REMATCH[1]//[\\\"\']/} rest=${BASH_REMATCH[3]}
        [[ $word == '~/'* ]] && word=$HOME${word:1}
        [[ $word =~ $variable ]] && word=${BASH_REMATCH[1]}${!BASH_REMATCH[2]-}${BASH_REMATCH[3]}
        words+=("$word")
    done

    # Bash replaces only $2, which is the end of the word.
    local partial=${word#-*=} program=${words[0]} replaced=${2//\\/}
    local kept=${partial%"$replaced"}
    [[ $(type -t "$program") == file ]] || program=rkubectl
    mapfile -t found < <("$program" __complete "${words[@]:1}" </dev/null 2>/dev/null)

    COMPREPLY=()
    [[ ${#found[@]} -gt 0 && ${found[-1]} == :[0-9] ]] || return 0
    directive=${found[-1]#:}
    for word in "${found[@]:0:${#found[@]}-1}"; do
        word=${word%%$'\t'*}
        word=${word#"$kept"}
        [[ $word =~ $plain ]] || printf -v word %q "$word"
        COMPREPLY+=("$word")
    done
    ((directive & 2)) && compopt -o nospace
    if ! ((directive & 4)); then
        compopt -o default
        # `-o default` offers files only if there are no other candidates.
        ((${#COMPREPLY[@]})) && while IFS= read -r word; do
            COMPREPLY+=("$(printf %q "$word")")
        done < <(compgen -f -- "$2")
    fi
    return 0
}

complete -F _rkubectl rkubectl
