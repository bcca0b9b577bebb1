#compdef rkubectl
# zsh completion for rkubectl. `rkubectl __complete WORD…` prints the candidates.

_rkubectl() {
    local -a typed found options match mbegin mend
    local word directive result=1
    # Expand ~ and variables without eval, which would execute commands in the line.
    for word in "${(@Q)words[1,CURRENT-1]}"; do
        [[ $word == (#b)(-[^=]#=|)\$(\{|)([[:IDENT:]]##)(\}|)(*) ]] && word=$match[1]${(P)match[3]}$match[5]
        typed+=("${word/#\~\//$HOME/}")
    done
    found=("${(@f)$($typed[1] __complete "${(@)typed[2,-1]}" "${(Q)PREFIX}" </dev/null 2>/dev/null)}")
    [[ $found[-1] == :[0-9] ]] || return 1
    directive=${found[-1]#:}
    found[-1]=()
    found=("${(@)found//:/\\:}")
    found=("${(@)found/$'\t'/:}")

    compset -P 1 '-*='
    ((directive & 2)) && options=(-S '')
    _describe rkubectl found "${options[@]}" && result=0
    ((directive & 4)) || { _files && result=0 }
    return result
}

if [[ $funcstack[1] == _rkubectl ]]; then
    _rkubectl "$@"
else
    compdef _rkubectl rkubectl
fi
