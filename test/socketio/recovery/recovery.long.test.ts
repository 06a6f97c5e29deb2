/** Usage: `recovery.long.test.ts [first seed] [count]` */
import t from 'tap'
import { underFault } from './fixtures/deploy.js'

const [first = 1, count = 1] = process.argv.slice(2).map(Number)

for (let seed = first; seed < first + count; seed++) {
  t.test(`200 clients receive each packet once and in order during a rolling deploy, seed ${seed}`, async (t) => {
    const { recovered, ...rest } = await underFault('deploy', seed, 200)
    t.strictSame(rest, { flaws: [], refused: 0, incomplete: 0 })
    t.ok(recovered >= 200, `${recovered} recoveries`)
  })

  for (const fault of ['kill', 'pause'] as const) {
    t.test(`after a server ${fault}, clients get every packet or fail to recover (seed ${seed})`, async (t) => {
      const { flaws, recovered, refused } = await underFault(fault, seed, 200)
      t.strictSame(flaws, [])
      t.ok(recovered > 0 && refused > 0, `${recovered} recoveries, ${refused} rejections`)
    })
  }
}
