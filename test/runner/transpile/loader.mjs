// For `node --import`, in place of tsx.
import { register } from './register.mjs'

register()
