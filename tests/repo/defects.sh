#!/bin/sh
# test: quick
# apply.py finds code that was laid out anew, and says which edit no longer fits.
. tests/lib/test.sh
cp tests/lib/defects/apply.py "$work" && cd "$work" || exit
cat >x.edits <<'END'
NO_CHECK (RULE1): doesn't check
@@ code.c may_start
-    if (is_lost(host) || is_fenced(host))
+    if (!IS_MUTANT(NO_CHECK) && (is_lost(host) || is_fenced(host)))
         return false;
END
code() { # CONDITION
    printf 'bool may_stop(int host)\n{\n    if (is_lost(host) || is_fenced(host))\n        return false;\n}\n\n'
    printf 'bool may_start(int host)\n{\n    if (%s)\n        return false;\n    return true;\n}\n' "$1"
}
# applied COUNT: how many of the two functions have the mutant
applied() { ./apply.py code.c >output 2>&1 && [ "$(grep -c IS_MUTANT output)" = "$1" ]; }
refused() { ! ./apply.py code.c >output 2>&1 && grep -q "x.edits:2:.*$1" output; }

code 'is_lost(host) || is_fenced(host)' >code.c
check "an edit changes only its function" applied 1
code 'is_lost(host) ||
        is_fenced(
            host)' >code.c
check "whatever the layout" applied 1
code 'is_gone(host)' >code.c
check "code that has changed is named" refused "isn't in may_start() in code.c any more"
sed -i 's/may_start/may_run/' code.c
check "and a function that is gone" refused "may_start() in code.c, which doesn't exist"
./apply.py --list >output
check "the list of mutants has its name, rule and text" grep -q 'X(x, NO_CHECK, "RULE1", "doesn.t check")' output
finish
