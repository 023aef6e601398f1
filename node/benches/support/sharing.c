// A tool for valgrind. It counts each write of a thread for invocations to a cache line that another such thread has written
// last. On separate cores, each of them moves the line. At the end, it prints the counts by function.
#include "pub_tool_basics.h"
#include "pub_tool_debuginfo.h"
#include "pub_tool_hashtable.h"
#include "pub_tool_libcbase.h"
#include "pub_tool_libcprint.h"
#include "pub_tool_machine.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"
#include "pub_tool_vkiscnums.h"

#define LINE_BYTES 64
#define THREADS_MAX 1024
#define PR_SET_NAME 15

typedef struct Entry {
    struct Entry *next;
    UWord key, value;
} Entry;

static VgHashTable *last_writers, *counts;
static Bool is_worker[THREADS_MAX];

static UWord *value_of(VgHashTable *table, UWord key) {
    Entry *entry = VG_(HT_lookup)(table, key);
    if (!entry) {
        entry = VG_(calloc)("sharing", 1, sizeof(Entry));
        entry->key = key;
        VG_(HT_add_node)(table, entry);
    }
    return &entry->value;
}

static void written(Addr address, Addr instruction) {
    ThreadId thread = VG_(get_running_tid)();
    if (!is_worker[thread % THREADS_MAX]) return;
    UWord *last = value_of(last_writers, address / LINE_BYTES);
    if (*last && *last != thread) ++*value_of(counts, instruction);
    *last = thread;
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *in, const VexGuestLayout *layout, const VexGuestExtents *extents,
                        const VexArchInfo *arch, IRType guest, IRType host) {
    IRSB *out = deepCopyIRSBExceptStmts(in);
    Addr instruction = 0;
    for (Int i = 0; i < in->stmts_used; i++) {
        IRStmt *statement = in->stmts[i];
        IRExpr *address = NULL;
        if (statement->tag == Ist_IMark) instruction = statement->Ist.IMark.addr;
        if (statement->tag == Ist_Store) address = statement->Ist.Store.addr;
        if (statement->tag == Ist_CAS) address = statement->Ist.CAS.details->addr;
        if (statement->tag == Ist_LLSC && statement->Ist.LLSC.storedata) address = statement->Ist.LLSC.addr;
        if (address) {
            IRExpr **arguments = mkIRExprVec_2(address, mkIRExpr_HWord(instruction));
            addStmtToIRSB(out, IRStmt_Dirty(unsafeIRDirty_0_N(0, "written", VG_(fnptr_to_fnentry)(written), arguments)));
        }
        addStmtToIRSB(out, statement);
    }
    return out;
}

static void before_call(ThreadId thread, UInt call, UWord *arguments, UInt count) {
    if (call == __NR_prctl && arguments[0] == PR_SET_NAME)
        is_worker[thread % THREADS_MAX] = VG_(strncmp)((const HChar *)arguments[1], "invocations-", 12) == 0;
}

static void after_call(ThreadId thread, UInt call, UWord *arguments, UInt count, SysRes result) {}

static void start(void) {
    last_writers = VG_(HT_construct)("last writers");
    counts = VG_(HT_construct)("counts");
}

static void finish(Int status) {
    VG_(HT_ResetIter)(counts);
    for (Entry *entry; (entry = VG_(HT_Next)(counts));) {
        const HChar *name;
        Bool is_known = VG_(get_fnname)(VG_(current_DiEpoch)(), entry->key, &name);
        VG_(printf)("shared %lu %s\n", entry->value, is_known ? name : "?");
    }
}

static void describe(void) {
    VG_(details_name)("sharing");
    VG_(details_description)("writes to shared cache lines");
    VG_(details_copyright_author)("");
    VG_(details_bug_reports_to)("");
    VG_(basic_tool_funcs)(start, instrument, finish);
    VG_(needs_syscall_wrapper)(before_call, after_call);
}

VG_DETERMINE_INTERFACE_VERSION(describe)
