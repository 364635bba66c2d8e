# A user's shell script, written against the release c9d0f61. It must run, unchanged, with every later one.
#
# `sh program.sh ADDRESS` needs a cluster with one worker called `worker`, and writes files into the current directory.
set -eu
address=$1
starling() { "$STARLING_PROGRAM" "$@" --join "$address"; }

starling status --wait 1 --timeout 120 --output json | grep '"leader"'
starling config --threads 3 --output json | grep '"threads"' | grep 3

printf 'kind,score\n1,2\n1,4\n2,9\n' >posts.csv
starling put posts.csv --to all --as "$PWD/copies/posts.csv" --make-directories
starling data "$PWD/copies/*.csv" | grep copies/posts.csv
starling get "worker:$PWD/copies/posts.csv" back.csv
cmp posts.csv back.csv

starling sql --output csv "SELECT kind, sum(score) AS score FROM 'posts.csv' GROUP BY 1 ORDER BY 1" >sums.csv
printf 'kind,score\n1,6\n2,9\n' | cmp - sums.csv

ticket=$(starling ticket --role viewer --expires 1h)
"$STARLING_PROGRAM" jobs --join "$ticket"
starling ticket revoke "$ticket"
if "$STARLING_PROGRAM" jobs --join "$ticket"; then exit 1; fi
