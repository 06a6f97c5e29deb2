// Uses `believe` to adopt another peer's value for a key.
//
// ```sh
// node --import tsx simulation/examples/believe.ts
// ```
import { setTimeout as sleep } from 'node:timers/promises'
import { Telepathine } from '../../lib/index.js'

const a = await new Telepathine(0).start().ready()
const b = await new Telepathine(0, [a.name]).start().ready()
const c = await new Telepathine(0, [a.name]).start().ready()

// Peer a calls `believe` too, but b and c only echo its own value of x, so its callback doesn't run.
a.believe('x', () => console.log('a should not get here: the value of x has not changed'))

console.log('b before:', b.get('x'))
b.believe('x', (peer, value) => {
  console.log('b believes', peer, 'that x =', value)
  console.log('b after:', b.get('x'))
})
c.believe('x')

a.set('x', 'y')
while (b.get('x') === undefined || c.get('x') === undefined) await sleep(10)

// Peers b and c keep the value after a has stopped.
await a.stop()
console.log('a is gone, b says x =', b.get('x'), 'and c says x =', c.get('x'))
await b.stop()
await c.stop()
