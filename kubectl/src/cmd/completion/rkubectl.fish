# fish completion for rkubectl. `rkubectl __complete WORD…` prints the candidates.

function __rkubectl_complete
    set -l words
    # Expand ~ and variables without eval, which would execute commands in the line.
    for word in (commandline -opc | string replace -r '^~/' $HOME/)
        if set -l parts (string match -r -- '^(-[^=]*=|)\$(\w+)(.*)' $word)
            set -l name $parts[3]
            set word "$parts[2]$$name$parts[4]"
        end
        set -a words $word
    end
    set -l partial (commandline -ct | string unescape)
    set -l found ($words[1] __complete $words[2..] "$partial" </dev/null 2>/dev/null)
    or return
    set -l directive $found[-1]
    set -e found[-1]

    set -l flag (string match -r -- '^-[^=]*=' "$partial")
    if contains -- $directive :0 :2
        # fish completes file names for an unknown command.
        set -a found (complete -C "__rkubectl_files "(commandline -ct | string replace -r '^-[^=]*=' ''))
    end
    string join -- \n "$flag"$found
end

complete -c rkubectl -e
complete -c rkubectl -f -a '(__rkubectl_complete)'
