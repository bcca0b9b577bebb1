// chat.mjs ADDRESS HOST: connects 20 Socket.IO clients through a node, and prints the replica that each one reaches.
// A client begins with several HTTP requests, which only the replica with its session accepts.
import { Agent } from "node:http";
import { io } from "socket.io-client";

const [address, host] = process.argv.slice(2);
const lookup = (_name, options, found) => (options.all ? found(null, [{ address, family: 4 }]) : found(null, address, 4));

async function replica() {
  const options = { agent: new Agent({ lookup }), withCredentials: true, reconnection: false, forceNew: true };
  const socket = io(`http://${host}`, options);
  socket.on("connect_error", (error) => console.error("failed to connect:", error.message, error.description));
  try {
    return await socket.timeout(20_000).emitWithAck("who");
  } finally {
    socket.close();
  }
}

const replicas = await Promise.all(Array.from({ length: 20 }, replica));
console.log(replicas.join("\n"));
process.exit();
