//! Describes each kind of fault in one row. No column has a default, and a kind without a row does not compile.
//!
//! [`Descriptor`] explains the columns. The constants above the rows are the messages that several kinds share.

use super::Component::*;
use super::Example::*;
use super::Modes::*;
use super::RandomUse::*;
use super::Scope::*;
use super::{Descriptor, FaultKind, StoreFault};

// Why a fault had no effect.
const ALREADY_STOPPED: &str = "another fault had already stopped its nodes";
const NOTHING_UNSYNCED: &str = "the node had no unsynced write to lose; add writes, or lower `--after-syncs`";
const NO_WRITE: &str = "the node did not write to its disk meanwhile; add writes, or make the fault last longer";
const DAMAGE_UNREAD: &str = "the node never read the damaged bytes, or it was down, or another disk of its Region was already damaged; try another seed";
const NOT_DAMAGED: &str = "the lab damages only one disk of a Region at a time, and only that of a running node";
const NO_SUCH_FILE: &str =
    "the node had no such file yet, or it was down, or another disk of its Region was already damaged";
const NO_MEMBERSHIP_CHANGE: &str = "the membership change did not complete; a Region's last node cannot be removed";
const NOT_RUNNING: &str = "the node was not running";
const NOT_PURGED: &str = "the node was not running, or a member was away or behind, and still needed the log";
const NO_LEADER: &str = "the Region had no leader that could commit the change";
const CLOCK_UNREAD: &str = "the node did not read its clock meanwhile";
const NO_REQUEST: &str =
    "no request matched it meanwhile; check that a client calls its operations in its Region, or make it last longer";
const NO_CLIENT: &str = "no client used the node meanwhile";
const NO_STORE_REQUEST: &str = "no request reached a custom key store meanwhile";
const NO_MESSAGE: &str = "no message used the affected links meanwhile; make the fault last longer, or add traffic";
const NO_LAGGING_READ: &str =
    "no request could lag meanwhile; call without `reads=`, or give a workload `reads = \"eventual\"`";
const NOTHING_HELD: &str =
    "no message between Regions and no rotation waited for it; replicate or rotate a key meanwhile";
const NO_READ: &str =
    "the node did not read its disk meanwhile; it does so to send a snapshot, and to query its history";

// Why a mode cannot inject a fault, and which mode can.
const CANNOT_PAUSE: &str = "a simulated node cannot be paused; use `stall`, which holds back all of the \
    node's traffic, or use `keyrum lab run`, which pauses real processes";
const CANNOT_TEAR: &str =
    "the simulator does not model this fault; use `keyrum lab run`, or `torn-writes` in a simulation";
const SYSTEM_CLOCK: &str = "real processes use the system clock, which the lab cannot change; use `keyrum \
    lab sim`";
const TCP_ORDERS: &str = "TCP prevents duplicated and reordered messages between real processes; use \
    `keyrum lab sim`, which injects this fault above TCP";
const NO_SNAPSHOT_CONTROL: &str = "the lab cannot make a real process take a snapshot at a chosen moment; lower \
    `snapshot_every` for more frequent snapshots, or use `keyrum lab sim`";
const REAL_DIRECTORY: &str = "the lab cannot replace the data directory of a real process; use `keyrum lab \
    sim`";
const OPEN_FILES: &str = "the lab does not change the files of a running process; use `keyrum lab sim`";
const MANUAL_ROTATION: &str = "only a simulation rotates domain keys as a fault; use `keyrum lab sim`, or run \
    `keyrum domain-key rotate` manually";
const TCP_RETRANSMITS: &str = "between real processes, TCP retransmits the data that a partition drops; use \
    `keyrum lab sim`, which injects this fault below TCP";
const ONE_PROCESS: &str = "the lab cannot start a second node on the data directory of a real process; use \
    `keyrum lab sim`";
const COMBINED_FAULT: &str = "only `keyrum lab sim` supports this fault; with real processes, combine the \
    faults `cut` and `time-passes` instead";
const LONG_CERTIFICATES: &str = "the certificates of real processes are valid for days; use `keyrum lab sim`, \
    whose certificates can expire during a run";
const CANNOT_FAIL_READS: &str = "reads of a simulated disk cannot fail; use `keyrum lab run`";
const KILL_REGION: &str = "use `keyrum fault kill REGION`, which does the same here and in `keyrum lab sim`";
pub(in crate::scenario) const NO_POWER: &str = "the kernel still flushes the unsynced writes of a killed process; \
    use `keyrum lab sim`, or `keyrum lab run --power-loss`";
const TWO_CUTS: &str = "on a running cluster, `cut` holds traffic back; inject `cut REGION`, or both `cut NODE` and \
    `cut NODE --clients`, or use `keyrum lab sim`";
const CLUSTER_COMMAND: &str = "on a running cluster, this is no fault; run `keyrum cluster add` or \
    `keyrum cluster remove`, or use `keyrum lab sim`";
const CLOCK_COMMAND: &str =
    "on a running cluster, this is no fault; run `keyrum clock advance`, or use `keyrum lab sim`";

macro_rules! descriptors {
    ($($kind:ident $(($store:ident))? { $($columns:tt)* })*) => {
        impl FaultKind {
            /// All kinds, in the order of the documentation. Seeds draw from this list, so its order must not change.
            pub const ALL: [Self; [$(stringify!($kind)),*].len()] = [$(Self::$kind $((StoreFault::$store))?),*];

            pub(super) fn descriptor(self) -> &'static Descriptor {
                match self {
                    $(Self::$kind $((StoreFault::$store))? => &Descriptor { $($columns)* },)*
                }
            }
        }
    };
}

descriptors! {
    Crash {
        name: "crash", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("kill us-east-1/follower"),
        component: Process, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: ALREADY_STOPPED, ends_sessions: true,
    }
    Blackout {
        name: "blackout", scope: Region, has_duration: true, is_slowdown: false,
        example: Lab("blackout us-east-1", KILL_REGION),
        component: Process, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: ALREADY_STOPPED, ends_sessions: true,
    }
    Pause {
        name: "pause", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("pause us-east-1/follower"),
        component: Process, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlyProcesses(CANNOT_PAUSE), why_no_effect: ALREADY_STOPPED, ends_sessions: false,
    }
    LostWrites {
        name: "lost-writes", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("lost-writes us-east-1/follower", NO_POWER),
        component: Disk, nodes_min: 1, adds_node: false, random: Always,
        modes: WithPowerLoss, why_no_effect: NOTHING_UNSYNCED, ends_sessions: true,
    }
    TornWrites {
        name: "torn-writes", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("torn-writes us-east-1/follower", NO_POWER),
        component: Disk, nodes_min: 1, adds_node: false, random: Always,
        modes: WithPowerLoss, why_no_effect: NOTHING_UNSYNCED, ends_sessions: true,
    }
    SyncFails {
        name: "sync-fails", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("sync-fails us-east-1/follower"),
        component: Disk, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_WRITE, ends_sessions: true,
    }
    DiskFull {
        name: "disk-full", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("disk-full us-east-1/follower"),
        component: Disk, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_WRITE, ends_sessions: true,
    }
    SlowDisk {
        name: "slow-disk", scope: Node, has_duration: true, is_slowdown: true,
        example: Command("slow-disk 50ms us-east-1/follower"),
        component: Disk, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_WRITE, ends_sessions: false,
    }
    BitFlip {
        name: "bit-flip", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("flip us-east-1/follower"),
        component: Disk, nodes_min: 3, adds_node: true, random: Always,
        modes: Both, why_no_effect: DAMAGE_UNREAD, ends_sessions: true,
    }
    Tear {
        name: "tear", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("tear us-east-1/follower"),
        component: Disk, nodes_min: 3, adds_node: true, random: IfListed,
        modes: OnlyProcesses(CANNOT_TEAR), why_no_effect: NOT_DAMAGED, ends_sessions: true,
    }
    OldDisk {
        name: "old-disk", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("old-disk us-east-1/follower", REAL_DIRECTORY),
        component: Disk, nodes_min: 3, adds_node: true, random: IfListed,
        modes: OnlySimulation(REAL_DIRECTORY), why_no_effect: NOT_DAMAGED, ends_sessions: true,
    }
    LostDisk {
        name: "lost-disk", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("lost-disk us-east-1/follower", REAL_DIRECTORY),
        component: Disk, nodes_min: 3, adds_node: true, random: IfListed,
        modes: OnlySimulation(REAL_DIRECTORY), why_no_effect: NOT_DAMAGED, ends_sessions: true,
    }
    Isolate {
        name: "isolate", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1/follower"),
        component: Consensus, nodes_min: 2, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    OneWay {
        name: "one-way", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1/follower --direction in"),
        component: Consensus, nodes_min: 2, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Halves {
        name: "halves", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1 --shape halves"),
        component: Consensus, nodes_min: 2, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Minority {
        name: "minority", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1 --shape minority"),
        component: Consensus, nodes_min: 3, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Bridge {
        name: "bridge", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1 --shape bridge"),
        component: Consensus, nodes_min: 3, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Ring {
        name: "ring", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1 --shape ring"),
        component: Consensus, nodes_min: 4, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    CutPair {
        name: "cut-pair", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1/leader us-east-1/follower"),
        component: Consensus, nodes_min: 2, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    CutClient {
        name: "cut-client", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1/leader --clients"),
        component: Api, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_CLIENT, ends_sessions: false,
    }
    Stall {
        name: "stall", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("stall us-east-1/follower", TWO_CUTS),
        component: Process, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Slow {
        name: "slow", scope: Node, has_duration: true, is_slowdown: true,
        example: Command("delay 50ms us-east-1/follower --jitter 10ms"),
        component: Consensus, nodes_min: 2, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Lose {
        name: "lose", scope: Links, has_duration: true, is_slowdown: false,
        example: Command("lose 50% us-east-1/follower"),
        component: Consensus, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Repeat {
        name: "repeat", scope: Links, has_duration: true, is_slowdown: true,
        example: Lab("repeat us-east-1/follower --percent 50", TCP_ORDERS),
        component: Consensus, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(TCP_ORDERS), why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Reorder {
        name: "reorder", scope: Links, has_duration: true, is_slowdown: true,
        example: Lab("reorder us-east-1/follower --percent 50", TCP_ORDERS),
        component: Consensus, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(TCP_ORDERS), why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Bandwidth {
        name: "bandwidth", scope: Links, has_duration: true, is_slowdown: true,
        example: Command("bandwidth 64kbit us-east-1/follower"),
        component: Consensus, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Sever {
        name: "sever", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1 eu-west-1"),
        component: Courier, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    CutCourier {
        name: "cut-courier", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("cut us-east-1/leader eu-west-1"),
        component: Courier, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Delay {
        name: "delay", scope: Region, has_duration: true, is_slowdown: false,
        example: Lab("stall eu-west-1", TWO_CUTS),
        component: Courier, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Distant {
        name: "distant", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("delay 50ms us-east-1 eu-west-1"),
        component: Courier, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    ClockOff {
        name: "clock-off", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("clock-off us-east-1/leader --by 20s", SYSTEM_CLOCK),
        component: Clock, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(SYSTEM_CLOCK), why_no_effect: CLOCK_UNREAD, ends_sessions: false,
    }
    ClockJump {
        name: "clock-jump", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("clock-jump us-east-1/leader --by 5s", SYSTEM_CLOCK),
        component: Clock, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(SYSTEM_CLOCK), why_no_effect: CLOCK_UNREAD, ends_sessions: false,
    }
    MemberAdded {
        name: "member-added", scope: Region, has_duration: false, is_slowdown: false,
        example: Lab("member-added us-east-1", CLUSTER_COMMAND),
        component: Members, nodes_min: 1, adds_node: true, random: Always,
        modes: Both, why_no_effect: NO_MEMBERSHIP_CHANGE, ends_sessions: false,
    }
    // The node stops, and a later node may get its ID.
    MemberRemoved {
        name: "member-removed", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("member-removed us-east-1/follower", CLUSTER_COMMAND),
        component: Members, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_MEMBERSHIP_CHANGE, ends_sessions: true,
    }
    SnapshotNow {
        name: "snapshot-now", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("snapshot-now us-east-1/leader", NO_SNAPSHOT_CONTROL),
        component: Snapshots, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(NO_SNAPSHOT_CONTROL), why_no_effect: NOT_RUNNING, ends_sessions: false,
    }
    PurgeNow {
        name: "purge-now", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("purge-now us-east-1/leader", NO_SNAPSHOT_CONTROL),
        component: Snapshots, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(NO_SNAPSHOT_CONTROL), why_no_effect: NOT_PURGED, ends_sessions: false,
    }
    TimePasses {
        name: "time-passes", scope: Region, has_duration: false, is_slowdown: false,
        example: Lab("time-passes us-east-1 --by 8d", CLOCK_COMMAND),
        component: Clock, nodes_min: 1, adds_node: false, random: Always,
        modes: Both, why_no_effect: NO_LEADER, ends_sessions: false,
    }
    DomainKeyTurns {
        name: "domain-key-turns", scope: Region, has_duration: false, is_slowdown: false,
        example: Lab("domain-key-turns us-east-1", MANUAL_ROTATION),
        component: DomainKey, nodes_min: 1, adds_node: false, random: Always,
        modes: OnlySimulation(MANUAL_ROTATION), why_no_effect: NO_LEADER, ends_sessions: false,
    }
    Answer {
        name: "answer", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("answer ThrottlingException CreateKey"),
        component: Api, nodes_min: 1, adds_node: false, random: Never,
        modes: Both, why_no_effect: NO_REQUEST, ends_sessions: false,
    }
    Outage {
        name: "outage", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("outage us-east-1 --mode unavailable"),
        component: Api, nodes_min: 1, adds_node: false, random: Never,
        modes: Both, why_no_effect: NO_REQUEST, ends_sessions: false,
    }
    ClockDrift {
        name: "clock-drift", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("clock-drift us-east-1/leader --by 5s --for 2s", SYSTEM_CLOCK),
        component: Clock, nodes_min: 2, adds_node: false, random: Never,
        modes: OnlySimulation(SYSTEM_CLOCK), why_no_effect: CLOCK_UNREAD, ends_sessions: false,
    }
    ClockRate {
        name: "clock-rate", scope: Node, has_duration: true, is_slowdown: false,
        example: Lab("clock-rate us-east-1/leader --speed 0.9", SYSTEM_CLOCK),
        component: Clock, nodes_min: 2, adds_node: false, random: Never,
        modes: OnlySimulation(SYSTEM_CLOCK), why_no_effect: CLOCK_UNREAD, ends_sessions: false,
    }
    HalfOpen {
        name: "half-open", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("half-open us-east-1/follower", TCP_RETRANSMITS),
        component: Consensus, nodes_min: 2, adds_node: false, random: Never,
        modes: OnlySimulation(TCP_RETRANSMITS), why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    SecondStart {
        name: "second-start", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("second-start us-east-1/follower", ONE_PROCESS),
        component: Disk, nodes_min: 1, adds_node: false, random: Never,
        modes: OnlySimulation(ONE_PROCESS), why_no_effect: NOT_RUNNING, ends_sessions: false,
    }
    Away {
        name: "away", scope: Region, has_duration: true, is_slowdown: false,
        example: Lab("away eu-west-1 --days 8 --for 2s", COMBINED_FAULT),
        component: Courier, nodes_min: 1, adds_node: false, random: Never,
        modes: OnlySimulation(COMBINED_FAULT), why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    CertificatesEnd {
        name: "certificates-end", scope: Region, has_duration: true, is_slowdown: false,
        example: Lab("certificates-end us-east-1", LONG_CERTIFICATES),
        component: Consensus, nodes_min: 2, adds_node: false, random: Never,
        modes: OnlySimulation(LONG_CERTIFICATES), why_no_effect: NO_MESSAGE, ends_sessions: false,
    }
    Store(Slow) {
        name: "store-slow", scope: Cluster, has_duration: true, is_slowdown: true,
        example: Command("store-slow 100ms"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(Refuses) {
        name: "store-refuses", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-refuses"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(Garbage) {
        name: "store-garbage", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-garbage"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(WrongIntegrity) {
        name: "store-wrong-integrity", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-wrong-integrity"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(Forgets) {
        name: "store-forgets", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-forgets"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(Rotates) {
        name: "store-rotates", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-rotates"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(LocksOut) {
        name: "store-locks-out", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-locks-out"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    Store(Dies) {
        name: "store-dies", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("store-dies"),
        component: KeyStores, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_STORE_REQUEST, ends_sessions: false,
    }
    // A lag serves the Region's newest state of its start. Afterwards, a propagation delay may serve an older one.
    Lag {
        name: "lag", scope: Region, has_duration: true, is_slowdown: false,
        example: Command("lag us-east-1"),
        component: Api, nodes_min: 1, adds_node: false, random: Never,
        modes: Both, why_no_effect: NO_LAGGING_READ, ends_sessions: true,
    }
    Hold {
        name: "hold", scope: Cluster, has_duration: true, is_slowdown: false,
        example: Command("hold"),
        component: Api, nodes_min: 1, adds_node: false, random: Never,
        modes: Both, why_no_effect: NOTHING_HELD, ends_sessions: false,
    }
    ReadFails {
        name: "read-fails", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("read-fails us-east-1/leader"),
        component: Disk, nodes_min: 1, adds_node: false, random: Never,
        modes: OnlyProcesses(CANNOT_FAIL_READS), why_no_effect: NO_READ, ends_sessions: true,
    }
    HungDisk {
        name: "hung-disk", scope: Node, has_duration: true, is_slowdown: false,
        example: Command("hung-disk us-east-1/follower"),
        component: Disk, nodes_min: 1, adds_node: false, random: IfListed,
        modes: Both, why_no_effect: NO_WRITE, ends_sessions: false,
    }
    FilesDeleted {
        name: "files-deleted", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("files-deleted us-east-1/follower", OPEN_FILES),
        component: Disk, nodes_min: 3, adds_node: true, random: IfListed,
        modes: OnlySimulation(OPEN_FILES), why_no_effect: NO_SUCH_FILE, ends_sessions: true,
    }
    BitRot {
        name: "bit-rot", scope: Node, has_duration: false, is_slowdown: false,
        example: Lab("bit-rot us-east-1/follower", OPEN_FILES),
        component: Disk, nodes_min: 3, adds_node: true, random: IfListed,
        modes: OnlySimulation(OPEN_FILES), why_no_effect: NO_SUCH_FILE, ends_sessions: true,
    }
}
