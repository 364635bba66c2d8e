"""Counts posts.csv with the csv module and prints counts.json, so that no expected value comes from Starling."""

import csv
import json
from collections import Counter
from pathlib import Path

QUESTION, ANSWER = "1", "2"

with open(Path(__file__).with_name("posts.csv"), newline="", encoding="utf-8") as file:
    posts = list(csv.DictReader(file))

kinds = Counter(post["PostTypeId"] for post in posts)
questions = [post for post in posts if post["PostTypeId"] == QUESTION]
tags = Counter(tag for post in questions for tag in post["Tags"].strip("<>").split("><"))
months = Counter(post["CreationDate"][:7] for post in questions)
truths = {
    "records": len(posts),
    "by_post_type": dict(sorted(kinds.items())),
    "score_sum_by_post_type": {
        kind: sum(int(post["Score"]) for post in posts if post["PostTypeId"] == kind) for kind in sorted(kinds)
    },
    "top_tags": sorted(tags.items(), key=lambda tag: (-tag[1], tag[0]))[:20],
    "questions_per_month": dict(sorted(months.items())),
    "body_utf8_bytes": sum(len(post["Body"].encode()) for post in posts),
    "answers_with_parent": sum(post["PostTypeId"] == ANSWER and post["ParentId"] != "" for post in posts),
}
print(json.dumps(truths, indent=1))
