import t from 'tap'
import { decideSyncAction, maxVersionVectorSize, mergeVersionVectors } from '../../lib/files/decide.js'
import { type FileVersion, isNewer } from '../../lib/files/record.js'

const hashes = ['', 'x', 'y', 'z']
const lineages = [undefined, { a: 1 }, { b: 1 }, { a: 1, b: 2 }]
const versions = hashes.flatMap((hash) =>
  [1, 2, 3].flatMap((time) =>
    lineages.flatMap((seen) =>
      (seen ? [undefined, ...hashes] : [undefined]).map((replaced): FileVersion => ({
        hash,
        time,
        ...(seen && { seen }),
        ...(replaced !== undefined && { replaced }),
      })),
    ),
  ),
)
const disks = hashes.flatMap((hash) =>
  [0, 2, 4].flatMap((time) =>
    (hash === '' ? [false] : [false, true]).map((hasNewMode) => ({ hash, time, hasNewMode })),
  ),
)

t.test('decideSyncAction() holds its invariants for all combinations of file versions', async (t) => {
  const broken = new Map<string, unknown>()
  for (const base of [undefined, ...versions]) {
    for (const disk of [undefined, ...disks]) {
      for (const remote of [undefined, ...versions]) {
        const action = decideSyncAction(base, disk, remote)
        const rule = (name: string, holds: boolean) => holds || broken.set(name, { base, disk, remote, action })
        const isEdited = disk !== undefined && disk.hash !== base?.hash
        const hasNews = remote !== undefined && isNewer(remote, base)
        const isRemoteEdited = hasNews && remote.hash !== base?.hash
        if (!disk) rule('an unseen file is never shared as deleted', action.kind !== 'share')
        if (isEdited || hasNews) rule('a change is acted on', action.kind !== 'rest')
        if (isEdited && !isRemoteEdited) rule('a change on this side wins', action.kind === 'share')
        if (action.kind === 'share') {
          rule('a version is later than its base', action.time > (base?.time ?? -1))
          rule('a shared version wins', !remote || isNewer({ time: action.time, hash: disk?.hash ?? '' }, remote))
          const isBlind = isRemoteEdited && !remote.seen && base !== undefined && isEdited
          const isLost = isBlind && remote.hash !== '' && remote.hash !== disk?.hash
          rule('a loser without a version vector is kept here', isLost === (action.remote === 'lost'))
        }
        if (action.kind !== 'take' || !remote) continue
        const isOverwritten = disk !== undefined && disk.hash !== '' && disk.hash !== remote.hash
        const [last] = Object.entries(base?.seen ?? {}).slice(-1)
        const isAncestor = !remote.seen || (last !== undefined && (remote.seen[last[0]] ?? 0) >= last[1])
        const wasSeen = remote.replaced === disk?.hash || (!isEdited && isAncestor)
        rule(
          'exactly the contents that the winner never saw are kept',
          action.isConflict === (isOverwritten && !wasSeen),
        )
      }
    }
  }
  t.strictSame([...broken], [])
})

t.test('a remote edit is a conflict unless its edit history includes the local version', async (t) => {
  const base = { hash: 'x', time: 1, seen: { a: 1 } }
  const disk = { hash: 'x', time: 1, hasNewMode: false }
  const remote = { hash: 'z', time: 3, replaced: 'y' }
  const seen = mergeVersionVectors('c', 3, [mergeVersionVectors('b', 2, [base.seen])])
  t.strictSame(decideSyncAction(base, disk, { ...remote, seen }), { kind: 'take', isConflict: false })
  t.strictSame(decideSyncAction(base, disk, { ...remote, seen: { b: 2, c: 3 } }), { kind: 'take', isConflict: true })
})

t.test("a file's edit history keeps only the most recent editors", async (t) => {
  let seen = {}
  for (let time = 1; time <= 100; time++) seen = mergeVersionVectors(`editor ${time}`, time, [seen])
  t.equal(Math.min(...Object.values<number>(seen)), 101 - maxVersionVectorSize)
})
