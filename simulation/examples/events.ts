// Events: a peer publishes an event, and all others receive it.
//
//   node --import tsx simulation/examples/events.ts
import { Telepathine } from '../../lib/index.js'

const a = await new Telepathine(0).start().ready()
const b = new Telepathine(0, [a.name])

// `*` matches one segment of an event name.
a.hear('order:*', (order, fromPeer, event) => {
  console.log('a received', event, '=', order, 'from', fromPeer)
  if (event === 'order:paid') a.say('reply', 'thank you')
})

b.hearOnce('reply', async (data, fromPeer) => {
  console.log('b received reply =', data, 'from', fromPeer)
  await b.stop()
  await a.stop()
})

// Peer b publishes these events before it knows any other peer. A peer still receives them if b discovers it within the
// events' lifetime, which is 20 seconds by default.
b.on('start', () => {
  b.say('order:new', { item: 'tea' })
  b.say('order:paid', { cents: 320 })
})
b.start()
